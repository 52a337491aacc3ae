package tallymq.spring;

/** A synchronization that hears of a {@link Checkpoint} also before Spring 6.2, which added these two callbacks. */
interface SavepointListener {
    void savepoint(Object savepoint);

    void savepointRollback(Object savepoint);
}
