package tallymq.internal.tables;

import com.google.gson.JsonObject;
import java.sql.SQLException;
import java.time.Instant;
import tallymq.Message;
import tallymq.TallyException;
import tallymq.internal.common.Encoded;

/** The table tallymq_messages, whose rows {@code tallymq relay} sends. */
public record RelayTable(Sql sql) {
    /** Fails unless the table exists. Like {@link #insert}, it needs only the right to insert. */
    public void require() throws SQLException {
        sql.update("INSERT INTO tallymq_messages (topic) SELECT topic FROM (SELECT '' AS topic) AS unused WHERE 1 = 0");
    }

    public void insert(Encoded encoded, String derivedFrom) throws SQLException {
        Message message = encoded.message();
        if (!message.searchKeys().isEmpty()) {
            throw new TallyException("The relay's table has no search keys. Leave them out, or use half messages.");
        }
        var headers = new JsonObject();
        encoded.headers().forEach(headers::addProperty);
        if (!derivedFrom.isEmpty()) {
            headers.addProperty("tallymq-derived", derivedFrom);
        }
        Instant time = message.deliveryTime();
        // The server converts the time, because MySQL's drivers assume that the session has the JVM's time zone.
        String insert =
                "INSERT INTO tallymq_messages (topic, message_key, tag, headers, body_bytes, deliver_at) VALUES (?, ?, ?, ?, ?, "
                        + (sql.isPostgres() ? "to_timestamp" : "FROM_UNIXTIME") + "(NULLIF(?, 0) / 1000.0))";
        sql.update(
                insert,
                message.topic(),
                message.key(),
                message.tag(),
                headers.toString(),
                encoded.body(),
                time == null ? 0 : time.toEpochMilli());
    }
}
