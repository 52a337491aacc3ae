package tallymq.internal.common;

import tallymq.ListenerInterceptor;

/** The spans of one delivery. */
public interface Trace {
    Trace NONE = new Trace() {
        @Override
        public void observe(ListenerInterceptor.Invocation work) throws Exception {
            work.proceed();
        }

        @Override
        public void logFailure(Throwable failure, Runnable log) {
            log.run();
        }
    };

    /** Runs the handler, with its transaction, in a new span. */
    void observe(ListenerInterceptor.Invocation work) throws Exception;

    /** Logs with the latest span as the current one. It may be called on another thread. */
    void logFailure(Throwable failure, Runnable log);
}
