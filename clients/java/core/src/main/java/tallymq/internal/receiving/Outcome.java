package tallymq.internal.receiving;

/** What has become of a delivery. */
sealed interface Outcome {
    /** The inbox has the message. */
    record Applied() implements Outcome {}

    /** The attempt counts. */
    record Failed(Throwable error) implements Outcome {}

    /** The message is not at fault, and keeps its attempt. */
    record Outage(Throwable error) implements Outcome {}
}
