package tallymq.spring;

import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * A listener whose work must all commit with its inbox row. It counts as running during its call, and again during the
 * callbacks before the commit, because each attempt repeats those too.
 */
record RunningListener(String name, OpenTransaction transaction) implements TransactionSynchronization {
    /** Spring's list of synchronizations would not do, because Spring suspends it before another transaction. */
    private static final ThreadLocal<@Nullable RunningListener> CURRENT = new ThreadLocal<>();

    private static final String SECOND_TRANSACTION = "The listener %s cannot begin a second transaction, because each "
            + "attempt would commit that work again. "
            + "Join the listener's transaction, or set allowNewTransactions on @TallyListener.";

    /** Fails the attempt of this thread's listener, if any, even if the listener catches the exception. */
    static void refuseNewTransaction() {
        RunningListener running = CURRENT.get();
        if (running != null) {
            throw running.transaction.ruleOutCommit(SECOND_TRANSACTION.formatted(running.name));
        }
    }

    /** Runs callbacks whose work is meant to commit by itself. */
    static void allowingTransactions(Runnable callbacks) {
        RunningListener running = CURRENT.get();
        CURRENT.remove();
        try {
            callbacks.run();
        } finally {
            CURRENT.set(running);
        }
    }

    void run(Managers.Work call) throws Exception {
        TransactionSynchronizationManager.registerSynchronization(this);
        CURRENT.set(this);
        try {
            call.run();
        } finally {
            CURRENT.remove();
        }
    }

    @Override
    public void beforeCommit(boolean readOnly) {
        CURRENT.set(this);
    }

    @Override
    public void afterCommit() {
        CURRENT.remove();
    }

    @Override
    public void afterCompletion(int status) {
        CURRENT.remove();
    }

    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }
}
