package tallymq.internal.receiving;

import java.sql.SQLException;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.ThreadFactory;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Threads;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.Identity;
import tallymq.internal.tables.Lineage;
import tallymq.internal.tables.Sql;
import tallymq.v1.InboxDatabase;
import tallymq.v1.ServerHeartbeats;

/** Identifies the pool's database for the {@link GroupClaim} of each listener, one look at a time. */
final class InboxIdentity {
    /** The broker expects a claim's next call within 5 s. */
    static final Duration LOOK_WAIT = Duration.ofSeconds(2);

    private final Database database;
    private final ThreadFactory threads = Threads.named("identity", true);
    private long looksBegun;
    private long looksEnded;
    private @Nullable Sighting sighting;

    /** What a look has found. The looks are numbered from 1. */
    record Sighting(InboxDatabase database, long look) {}

    InboxIdentity(Database database) {
        this.database = database;
    }

    synchronized long looksBegun() {
        return looksBegun;
    }

    synchronized Optional<Sighting> lastSighting() {
        return Optional.ofNullable(sighting);
    }

    /** Waits briefly for a look that begins after this call. It may fail, or go on in the background. */
    synchronized void look() throws InterruptedException {
        long wanted = looksBegun + 1;
        Deadline deadline = Deadline.after(LOOK_WAIT);
        while (looksEnded < wanted && !deadline.hasPassed()) {
            if (looksEnded == looksBegun) {
                threads.newThread(this::identify).start();
                looksBegun++;
            }
            wait(Math.max(1, deadline.leftMs()));
        }
    }

    private void identify() {
        InboxDatabase found = null;
        try {
            found = database.read(InboxIdentity::describe);
        } catch (RuntimeException outage) {
            // The broker asks again, and the heartbeat reports the outage.
        } finally {
            end(found);
        }
    }

    private synchronized void end(@Nullable InboxDatabase found) {
        looksEnded = looksBegun;
        if (found != null) {
            sighting = new Sighting(found, looksEnded);
        }
        notifyAll();
    }

    private static InboxDatabase describe(Sql sql) throws SQLException {
        Identity identity = Identity.read(sql);
        var found = InboxDatabase.newBuilder()
                .setDialect(sql.isPostgres() ? "postgresql" : "mysql")
                .setName(identity.name())
                .setId(Identity.ofServer(identity.id()))
                .setInstance(Identity.instanceOf(identity.id()));
        for (Lineage.Server server : new Lineage(sql, identity.id()).latestServers()) {
            found.addServers(ServerHeartbeats.newBuilder()
                    .setRow(server.row())
                    .setFirstTimeMs(server.firstTimeMs())
                    .setLastTimeMs(server.lastTimeMs()));
        }
        return found.build();
    }
}
