package tallymq.internal.sending;

import com.google.common.collect.Lists;
import com.google.protobuf.ByteString;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Problems;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.Markers;
import tallymq.internal.tables.Sql;
import tallymq.v1.AdminGrpc;
import tallymq.v1.GetTransactionRequest;

/** Deletes rows of tallymq_txn. A marker may go only after the broker has confirmed its commit. */
final class MarkerCleaner {
    /** A fence must outlive the longest transaction, which could otherwise commit after its rollback. */
    private static final Duration FENCE_KEPT = Duration.ofDays(7);
    /** Further markers are left to the sweep. */
    private static final int CONFIRMED_MAX = 50_000;

    private final Database database;
    private final Broker broker;
    private final String service;
    private final BlockingQueue<String> confirmed = new LinkedBlockingQueue<>(CONFIRMED_MAX);
    private String sweptUntil = "";

    MarkerCleaner(Database database, Broker broker, String service) {
        this.database = database;
        this.broker = broker;
        this.service = service;
    }

    static void reportDisagreement(String id) {
        Problems.LOG.log(
                Level.ERROR,
                "The database has committed a message that the broker has rolled back. "
                        + "See `tallymq transaction show " + id + "`.");
    }

    void deleteSoon(String id) {
        confirmed.offer(id);
    }

    synchronized void deleteConfirmed() {
        List<String> all = List.copyOf(confirmed);
        for (List<String> ids : Lists.partition(all, Sql.IDS_MAX)) {
            database.update(sql -> new Markers(sql).delete(Markers.MARKER, ids));
            ids.forEach(confirmed::remove);
        }
    }

    /** Deletes old fences, and one page of the markers that dead processes have left. */
    void sweep() {
        String after = "";
        do {
            after = deleteFences(after);
        } while (!after.isEmpty());
        List<String> page = database.query(
                sql -> new Markers(sql).page(Markers.MARKER, sweptUntil, Duration.ofMinutes(1), Duration.ofDays(1)));
        sweptUntil = nextPage(page);
        page.forEach(this::askBroker);
    }

    private String deleteFences(String after) {
        return database.query(sql -> {
            var markers = new Markers(sql);
            List<String> page = markers.page(Markers.FENCE, after, FENCE_KEPT, Duration.ofMillis(Long.MAX_VALUE));
            markers.delete(Markers.FENCE, page);
            return nextPage(page);
        });
    }

    /** A transaction in doubt gets a check. A marker that the broker does not know stays, and does no harm. */
    private void askBroker(String id) {
        var request = GetTransactionRequest.newBuilder()
                .setTransactionId(ByteString.fromHex(id))
                .build();
        try {
            var found =
                    broker.call(AdminGrpc.getGetTransactionMethod(), request).getTransaction();
            if (found.getProducerGroup().equals(service)) {
                switch (found.getState()) {
                    case TRANSACTION_STATE_COMMITTED -> deleteSoon(id);
                    case TRANSACTION_STATE_ROLLED_BACK -> reportDisagreement(id);
                    default -> {}
                }
            }
        } catch (TallyException error) {
            if (!Set.of("UNKNOWN_TRANSACTION", "PERMISSION_DENIED").contains(error.errorName())) {
                throw error;
            }
        }
    }

    private static String nextPage(List<String> page) {
        return page.size() < Sql.IDS_MAX ? "" : page.getLast();
    }
}
