package bank;

/** The body of a message, as JSON. */
public record Transfer(String id, String from, String to, long amount) {}
