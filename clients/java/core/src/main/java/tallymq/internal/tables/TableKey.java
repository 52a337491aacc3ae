package tallymq.internal.tables;

/** The primary keys by which the library tells a new row from one that exists. */
public enum TableKey {
    MARKERS("tallymq_txn", "txn_id"),
    INBOX("tallymq_inbox", "consumer_group, message_id"),
    KEY_LOCKS("tallymq_turn", "consumer_group, topic, turn"),
    BARRIERS("tallymq_barrier", "step_id"),
    HORIZONS("tallymq_pruned", "consumer_group, topic, queue"),
    PRUNERS("tallymq_pruner", "consumer_group, topic"),
    LINEAGE("tallymq_relay", "producer_group");

    final String table;
    final String columns;

    TableKey(String table, String columns) {
        this.table = table;
        this.columns = columns;
    }

    String requirement() {
        return ("The primary key of %s must be (%s), or else TallyMQ cannot recognize a repeat. "
                        + "Restore that key, and partition the table only by its columns.")
                .formatted(table, columns);
    }
}
