package tallymq;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import tallymq.internal.common.Transaction;
import tallymq.internal.tables.TransactionScope;

/** Runs transactions on a pool, and knows each thread's open transaction. */
final class JdbcTransactions {
    /** Set while this thread runs a handler of any client. */
    private static final ThreadLocal<Boolean> HANDLING = new ThreadLocal<>();

    private final DataSource pool;

    @SuppressWarnings("ThreadLocalUsage") // Each client has its own database, and so its own transactions.
    private final ThreadLocal<Transaction> open = new ThreadLocal<>();

    JdbcTransactions(DataSource pool) {
        this.pool = pool;
    }

    Transaction current() {
        Transaction transaction = open.get();
        if (transaction == null) {
            throw new TallyException("This thread has no transaction. Publish inside transact() or a handler.");
        }
        return transaction;
    }

    /** Like {@link #run}, for the transaction that holds an inbox row. */
    void runHandler(Transaction.Work<Exception> work) throws Exception {
        run(transaction -> {
            HANDLING.set(true);
            try {
                work.run(transaction);
            } finally {
                HANDLING.remove();
            }
        });
    }

    <E extends Exception> void run(Transaction.Work<E> work) throws E, SQLException {
        if (HANDLING.get() != null) {
            throw new TallyException("A handler cannot begin a second transaction, because each attempt would commit "
                    + "that work again. Use the handler's connection, or listenWithoutTransaction if work may repeat.");
        }
        if (open.get() != null) {
            throw new TallyException("This thread has a transaction already. Use that transaction's connection.");
        }
        try (Connection connection = pool.getConnection()) {
            var transaction = new Transaction(connection);
            open.set(transaction);
            try (var scope = new TransactionScope(connection)) {
                try {
                    work.run(transaction);
                    transaction.confirm();
                } catch (Throwable error) {
                    transaction.beforeRollback();
                    throw error;
                }
                scope.commit();
            } finally {
                open.remove();
                transaction.end();
            }
        }
    }
}
