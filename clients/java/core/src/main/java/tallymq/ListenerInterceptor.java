package tallymq;

/**
 * Runs code around a listener's whole transaction, on the listener's thread. In Spring, each bean of this type
 * surrounds all listeners, and the first by {@code @Order} is the outermost.
 *
 * <pre>{@code
 * ListenerInterceptor tenants = (delivery, invocation) -> {
 *     Tenant.set(delivery.headers().get("tenant"));
 *     try {
 *         invocation.proceed();
 *     } finally {
 *         Tenant.clear();
 *     }
 * };
 * }</pre>
 */
@FunctionalInterface
public interface ListenerInterceptor {
    /**
     * Surrounds one attempt, also that of a duplicate. The attempt succeeds if and only if {@code proceed} does: an
     * interceptor can neither skip a message nor hide a failure.
     *
     * @throws Exception in place of the attempt's failure; see {@link RejectException} and {@link RetryLaterException}
     */
    void intercept(Delivery delivery, Invocation invocation) throws Exception;

    /** The rest of an attempt. */
    @FunctionalInterface
    interface Invocation {
        /**
         * Begins the transaction, calls the listener, and commits. After a failure other than a rejection, a second
         * call tries again in a new transaction.
         *
         * @throws Exception from the listener or the commit, once the transaction has ended
         */
        void proceed() throws Exception;
    }
}
