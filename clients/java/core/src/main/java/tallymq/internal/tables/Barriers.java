package tallymq.internal.tables;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.common.hash.Hashing;
import java.sql.SQLException;
import java.util.List;
import java.util.Optional;

/**
 * The rows of tallymq_barrier: the state of each step of a saga, which commits with the step's effect. A handler runs
 * only on the way into or out of {@code done}, so repeats and overtaken actions do nothing.
 */
public record Barriers(Sql sql, String group, String topic) {
    /** The detail is an action's result or the reason for declining it, as JSON. */
    public record Row(String state, String detail) {}

    /** Returns false if the step has a barrier. A concurrent command of the step waits here. */
    public boolean insert(OwnRows own, String step, String state) throws SQLException {
        String row = "(step_id, consumer_group, topic, state) VALUES (?, ?, ?, ?)";
        return own.runAlone(List.of(sql.insertion(TableKey.BARRIERS, row, step, group, topic, state)))
                        .getFirst()
                        .changed()
                == 1;
    }

    /** Returns false unless the step was done. */
    public boolean leaveDone(OwnRows own, String step, String state) throws SQLException {
        String update = "UPDATE tallymq_barrier SET state = ? WHERE step_id = ? AND state = 'done'";
        return own.runAlone(List.of(Command.update(update, state, step)))
                        .getFirst()
                        .changed()
                == 1;
    }

    public void setDetail(String step, String detail) throws SQLException {
        sql.update("UPDATE tallymq_barrier SET detail = ? WHERE step_id = ?", detail, step);
    }

    public Optional<Row> read(OwnRows own, String step) throws SQLException {
        String query = "SELECT state, COALESCE(detail, 'null') FROM tallymq_barrier WHERE step_id = ?";
        // Without a lock, MySQL may read an older snapshot.
        List<Sql.Row> rows = sql.isPostgres()
                ? sql.rows(query, step)
                : own.runAlone(List.of(Command.query(query + " FOR UPDATE", step)))
                        .getFirst()
                        .rows();
        if (rows.isEmpty()) {
            new Schema(sql).requireUnfiltered("tallymq_barrier");
        }
        return rows.stream().findFirst().map(row -> new Row(row.text(0), row.text(1)));
    }

    /** Returns the text before which the group's step ids may have been pruned. */
    public String watermark() throws SQLException {
        String id =
                "pruned-" + Hashing.sha256().hashString(group, UTF_8).toString().substring(0, 32);
        List<String> found = sql.column("SELECT state FROM tallymq_barrier WHERE step_id = ?", id);
        if (!found.isEmpty()) {
            return found.getFirst();
        }
        // A pruner stores a horizon before any watermark, so only then can a policy be hiding one.
        if (sql.isPostgres() && sql.exists("SELECT 1 FROM tallymq_pruned WHERE consumer_group = ? LIMIT 1", group)) {
            new Schema(sql).requireUnfiltered("tallymq_barrier");
        }
        return "";
    }
}
