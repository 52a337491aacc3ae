package programs;

import jakarta.persistence.CascadeType;
import jakarta.persistence.Entity;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.Version;
import java.util.ArrayList;
import java.util.List;

/** An entity with a version, and with eager associations in both directions. */
@Entity(name = "wallet")
public class Wallet {
    @Id
    public int id;

    @Version
    public int version;

    public int balance;

    @ManyToOne
    public Wallet parent;

    @OneToMany(mappedBy = "parent", cascade = CascadeType.ALL, fetch = FetchType.EAGER, orphanRemoval = true)
    public List<Wallet> children = new ArrayList<>();
}
