package tallymq.internal.sending;

/**
 * A half message that needs a decision.
 *
 * @param id the key of its marker
 * @param handle the broker's {@code transaction_id}
 * @param database the id of its database, or an empty string
 */
record Half(String id, String handle, String database, long preparedMs) {}
