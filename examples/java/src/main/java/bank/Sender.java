package bank;

import org.springframework.beans.factory.annotation.Value;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import tallymq.Tally;

@Service
class Sender {
    private final JdbcTemplate db;
    private final Tally tally;
    private final String topic;

    Sender(JdbcTemplate db, Tally tally, @Value("${bank.topic}") String topic) {
        this.db = db;
        this.tally = tally;
        this.topic = topic;
    }

    /** The message is sent if and only if the debit commits. */
    @Transactional
    public void send(String from, String to, long amount) {
        if (amount <= 0) {
            throw new IllegalArgumentException("the amount must be positive");
        }
        if (db.update("UPDATE account SET balance = balance - ? WHERE id = ?", amount, from) == 0) {
            throw new IllegalArgumentException("there is no account " + from);
        }
        tally.publish(topic, to, new Transfer(to, amount));
    }
}
