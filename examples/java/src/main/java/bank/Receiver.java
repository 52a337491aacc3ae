package bank;

import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import tallymq.RejectException;
import tallymq.spring.TallyListener;

@Service
@Profile("receive")
class Receiver {
    private final JdbcTemplate db;

    Receiver(JdbcTemplate db) {
        this.db = db;
    }

    /** The credit commits with the message's inbox row, so it happens once. */
    @TallyListener(topic = "${bank.topic}", concurrency = 8)
    public void credit(Transfer transfer) {
        if (db.update("UPDATE account SET balance = balance + ? WHERE id = ?", transfer.amount(), transfer.to()) == 0) {
            throw new RejectException("there is no account " + transfer.to());
        }
    }
}
