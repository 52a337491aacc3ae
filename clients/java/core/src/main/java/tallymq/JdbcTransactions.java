package tallymq;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import tallymq.internal.common.Transaction;
import tallymq.internal.tables.TransactionScope;

/** Runs transactions on a pool, and knows each thread's open transaction. */
final class JdbcTransactions {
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

    <E extends Exception> void run(Transaction.Work<E> work) throws E, SQLException {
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
