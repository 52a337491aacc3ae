package programs;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.PostPersist;
import jakarta.persistence.Transient;

/** An entity that can run code from its listener. */
@Entity(name = "note")
public class Note {
    @Id
    public String label;

    @Transient
    public Runnable afterInsert = () -> {};

    @PostPersist
    void inserted() {
        afterInsert.run();
    }
}
