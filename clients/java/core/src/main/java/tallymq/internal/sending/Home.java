package tallymq.internal.sending;

import java.sql.SQLException;
import java.time.Duration;
import java.util.Optional;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;
import tallymq.TallyException;
import tallymq.internal.common.Deadline;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.Identity;
import tallymq.internal.tables.Lineage;
import tallymq.internal.tables.Schema;
import tallymq.internal.tables.Sql;
import tallymq.internal.tables.SqlErrors;

/** The pool's database, in which checks look for markers. It follows restarts and failovers. */
final class Home {
    private static final int FORMER_MAX = 64;
    private static final long REFRESH_WAIT_MS = 2000;
    /** Short, because a check cannot decide a half message that names a server which had been replaced by then. */
    private static final Duration RECENT = Duration.ofMillis(250);

    private final Database database;
    private final Executor background;
    private final Semaphore refreshes = new Semaphore(64);
    /** The servers that this process has seen replaced. */
    private final Queue<String> former = new ConcurrentLinkedQueue<>();

    private volatile Identity identity;
    /** False after a start on a read-only server. That may be a replica, whose successor we must not claim to be. */
    private boolean hasBeenPrimary;

    private volatile @Nullable Sighting lastSighting;

    private record Sighting(Identity identity, Deadline expiry) {}

    Home(Database database, Executor background, boolean failFast) {
        this.database = database;
        this.background = background;
        try {
            identity = database.query(Home::recordServer);
            hasBeenPrimary = true;
        } catch (TallyException error) {
            if (failFast || !SqlErrors.isReadOnly(error)) {
                throw error;
            }
            identity = database.queryAtStart(Home::identify);
        }
    }

    /** Records that the pool's server is the primary now, and returns its identity. */
    synchronized Identity heartbeat() {
        Identity found = database.query(Home::recordServer);
        if (hasBeenPrimary
                && found.name().equals(identity.name())
                && !found.id().equals(identity.id())) {
            former.add(identity.id());
            // Other clients may have named that server without its instance.
            former.add(Identity.ofServer(identity.id()));
            while (former.size() > FORMER_MAX) {
                former.remove();
            }
        }
        identity = found;
        hasBeenPrimary = true;
        return found;
    }

    boolean hasReplaced(String id) {
        return former.contains(id);
    }

    /** Returns the pool's identity if a transaction has just found it, so that the next one probably has it too. */
    Optional<Identity> recent() {
        return Optional.ofNullable(lastSighting)
                .filter(sighting -> !sighting.expiry().hasPassed())
                .map(Sighting::identity)
                .filter(identity::equals);
    }

    void noteFound(Identity found) {
        lastSighting = new Sighting(found, Deadline.after(RECENT));
    }

    /** Returns the id of a transaction's database. Fails if checks would look for its markers elsewhere. */
    String idOf(Sql sql) throws SQLException {
        Identity known = identity;
        if (Identity.readKey(sql).equals(known.key())) {
            noteFound(known);
            return known.id();
        }
        Identity found = Identity.read(sql);
        if (!found.name().equals(known.name()) || (!found.id().equals(known.id()) && !mayHaveMovedTo(found))) {
            throw new TallyException(("The transaction runs in %s (%s), but checks look in %s (%s). "
                            + "All transactions must find the same tallymq_txn.")
                    .formatted(found.name(), found.id(), known.name(), known.id()));
        }
        return found.id();
    }

    /** Tells a failover from a routing data source. The wait is short: the caller may hold the last connection. */
    private boolean mayHaveMovedTo(Identity found) {
        if (!refreshes.tryAcquire()) {
            return true;
        }
        var refresh = CompletableFuture.supplyAsync(this::heartbeat, background);
        refresh.whenComplete((current, error) -> refreshes.release());
        return refresh.handle((current, error) -> error != null || current.id().equals(found.id()))
                .completeOnTimeout(true, REFRESH_WAIT_MS, TimeUnit.MILLISECONDS)
                .join();
    }

    private static Identity recordServer(Sql sql) throws SQLException {
        Identity found = identify(sql);
        new Lineage(sql, found.id()).heartbeat();
        return found;
    }

    private static Identity identify(Sql sql) throws SQLException {
        new Schema(sql).require("tallymq_txn");
        return Identity.read(sql);
    }
}
