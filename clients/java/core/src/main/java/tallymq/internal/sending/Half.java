package tallymq.internal.sending;

/**
 * A half message that needs a decision.
 *
 * @param id the key of its marker
 * @param handle the broker's {@code transaction_id}
 * @param database the id of its database, or an empty string
 * @param hasCommitReturned whether this process has seen the COMMIT of its transaction succeed. That does not prove its
 *     marker, which a rollback to a savepoint may have undone.
 */
record Half(String id, String handle, String database, long preparedMs, boolean hasCommitReturned) {
    Half(String id, String handle, String database, long preparedMs) {
        this(id, handle, database, preparedMs, /* hasCommitReturned= */ false);
    }

    Half afterCommit() {
        return new Half(id, handle, database, preparedMs, /* hasCommitReturned= */ true);
    }
}
