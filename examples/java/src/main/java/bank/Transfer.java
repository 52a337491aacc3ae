package bank;

/** The payload of a message. */
record Transfer(String to, long amount) {}
