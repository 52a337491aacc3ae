package tallymq.spring;

import javax.sql.DataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import tallymq.TallyClient;
import tallymq.TallyException;
import tallymq.internal.common.Listener;

/** Runs listeners in the transactions of the application's manager. */
record SpringTransactions(PlatformTransactionManager manager, DataSource pool) {
    Listener.Handling around(TransactionDefinition definition, TallyClient.PlainHandler listener, Json json) {
        Listener.Transactions transactions = (trace, work) -> {
            if (TransactionSynchronizationManager.hasResource(pool)) {
                throw new TallyException("An interceptor holds a transaction or its connection, so the listener "
                        + "cannot begin its own. End that transaction before proceed().");
            }
            Managers.Work inTransaction =
                    () -> work.run(OpenTransaction.current().forListener(pool));
            trace.observe(() -> Managers.run(manager, definition, inTransaction));
        };
        TallyClient.Handler handler = (connection, delivery) -> {
            ConnectionSwap.install(pool, connection);
            var watch = new RollbackWatch(manager, OpenTransaction.current().on(pool));
            try {
                listener.handle(delivery);
            } finally {
                TransactionSynchronizationManager.registerSynchronization(watch);
            }
        };
        return new Listener.InTransaction(transactions, handler, json.writer());
    }
}
