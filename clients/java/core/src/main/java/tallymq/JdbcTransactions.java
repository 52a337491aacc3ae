package tallymq;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Refusals;
import tallymq.internal.common.Transaction;
import tallymq.internal.tables.TransactionScope;

/** Runs one client's transactions on its pool, and knows each thread's open transactions. */
final class JdbcTransactions {
    /** This thread's innermost transaction, of any client. */
    private static final ThreadLocal<@Nullable Open> INNERMOST = new ThreadLocal<>();

    private final DataSource pool;

    /** @param outer the transaction of another client, inside which this one has begun */
    private record Open(
            JdbcTransactions owner,
            Transaction transaction,
            boolean isHandler,
            @Nullable Open outer) {}

    JdbcTransactions(DataSource pool) {
        this.pool = pool;
    }

    Transaction current() {
        return find().orElseThrow(() -> refuse("This thread has no transaction of this client, so the message is not "
                + "sent. Publish inside the client's transact() or one of its handlers."));
    }

    <E extends Exception> void run(Transaction.Work<E> work) throws E, SQLException {
        run(work, /* isHandler= */ false);
    }

    /** Runs the transaction that holds an inbox row. */
    void runHandler(Transaction.Work<Exception> work) throws Exception {
        run(work, /* isHandler= */ true);
    }

    private <E extends Exception> void run(Transaction.Work<E> work, boolean isHandler) throws E, SQLException {
        Open outer = INNERMOST.get();
        if (outer != null && outer.isHandler()) {
            throw refuse("A handler cannot begin a second transaction, because each attempt would commit "
                    + "that work again. Use the handler's connection, or listenWithoutTransaction if work may repeat.");
        }
        if (find().isPresent()) {
            throw refuse("This thread has a transaction already. Use that transaction's connection.");
        }
        try (Connection connection = pool.getConnection()) {
            var transaction = new Transaction(connection);
            INNERMOST.set(new Open(this, transaction, isHandler, outer));
            try (var scope = new TransactionScope(connection)) {
                try {
                    work.run(transaction);
                    transaction.confirm();
                } catch (Throwable error) {
                    transaction.beforeRollback();
                    throw error;
                }
                scope.commit();
                transaction.noteCommitted();
            } finally {
                INNERMOST.set(outer);
                transaction.end();
            }
        }
    }

    private Optional<Transaction> find() {
        return Stream.iterate(INNERMOST.get(), Objects::nonNull, Open::outer)
                .filter(open -> open.owner().equals(this))
                .map(Open::transaction)
                .findFirst();
    }

    /** The caller may catch the error, so its transaction must not commit without the refused work. */
    private static TallyException refuse(String text) {
        TallyException refusal = Refusals.logged(new TallyException(text));
        Open open = INNERMOST.get();
        if (open != null) {
            open.transaction().ruleOutCommit(refusal);
        }
        return refusal;
    }
}
