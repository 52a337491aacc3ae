package tallymq.internal.sending;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.broker.Layouts;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Encoded;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Refusals;
import tallymq.internal.common.Settings;
import tallymq.internal.common.Threads;
import tallymq.internal.common.Transaction;
import tallymq.internal.common.Upkeep;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.Identity;
import tallymq.internal.tables.Markers;
import tallymq.internal.tables.RelayTable;
import tallymq.internal.tables.Sql;
import tallymq.internal.tables.SqlErrors;
import tallymq.v1.Message;

/**
 * Each publish prepares a half message and inserts its marker. The marker shares the fate of the rows around it,
 * through savepoints, caught errors and lost replies. So only the marker decides, never the reported outcome.
 */
public final class Sender {
    /** The most half messages in open transactions, and the most that wait for each decider. */
    static final int HALVES_MAX = 100_000;

    private static final Duration LAST_CALLS = Duration.ofSeconds(5);

    private final boolean relay;
    private final List<String> keyOrderedTopics;
    private final Database database;
    private final Upkeep upkeep;
    private final Home home;
    private final Layouts layouts;
    private final Unconfirmed unconfirmed;
    private final Preparer preparer;
    private final MarkerCleaner cleaner;
    private final Decider ended;
    /** Separate, because its fences wait for the open transactions of other processes. */
    private final Decider checked;

    private final Checks checks;
    private final KeepingWatch keeping;
    /** The half messages of this process's open transactions. */
    private final Set<String> open = ConcurrentHashMap.newKeySet();

    public Sender(Settings settings, Database database, Broker broker, Problems problems) {
        this.relay = settings.relay();
        this.keyOrderedTopics = settings.startup().topics().stream()
                .filter(Settings.Topic::orderedByKey)
                .map(Settings.Topic::name)
                .toList();
        this.database = database;
        upkeep = new Upkeep("upkeep", 2, problems);
        home = new Home(database, upkeep.executor(), settings.startup().failFast());
        layouts = broker.layouts();
        unconfirmed = new Unconfirmed(settings.checkAfter());
        preparer = new Preparer(settings, broker, unconfirmed);
        cleaner = new MarkerCleaner(database, broker, settings.service());
        var resolver = new Resolver(database, home, settings.service(), problems);
        ended = new Decider(
                "decisions", "Deciding ended transactions", broker, resolver, cleaner, unconfirmed, problems);
        checked = new Decider(
                "answers", "Answering transaction checks", broker, resolver, cleaner, unconfirmed, problems);
        checks = new Checks(settings, broker, this::answer, problems);
        upkeep.monitor("Reaching the primary database", Duration.ofSeconds(10), home::heartbeat);
        upkeep.repeat("Deleting markers", Duration.ofSeconds(1), cleaner::deleteConfirmed);
        upkeep.repeat("Sweeping old markers", Duration.ofMinutes(10), cleaner::sweep);
        keeping = new KeepingWatch(settings.service(), database, problems);
        upkeep.repeat("Looking for kept rows", KeepingWatch.INTERVAL, keeping::look);
        if (relay) {
            var watch = new RelayWatch(settings, database, problems);
            upkeep.repeat("Looking for unshipped messages", RelayWatch.INTERVAL, watch::look);
        }
    }

    public void publish(Transaction transaction, List<Encoded> messages) throws SQLException {
        if (transaction.connection().getAutoCommit()) {
            throw Refusals.logged(new TallyException(
                    "The connection is in auto-commit mode, so it has no transaction to publish in."));
        }
        Sql sql = database.in(transaction);
        transaction.verifyBy(_ -> sql.verifyNotAborted());
        var converted = new ArrayList<Message>();
        for (Encoded encoded : messages) {
            converted.add(WireMessages.of(encoded, transaction.nextDerivation(encoded.message())));
        }
        for (List<Message> batch : WireMessages.batches(converted)) {
            if (relay) {
                batch.forEach(this::requireKey);
                new RelayTable(sql).insert(batch);
            } else {
                prepare(transaction, sql, batch);
            }
        }
    }

    /** The broker would refuse this too, but it sees a row of the relay's table only after the row has committed. */
    private void requireKey(Message message) {
        if (message.getKey().isEmpty() && keyOrderedTopics.contains(message.getTopic())) {
            throw new TallyException(
                    "The topic " + message.getTopic() + " is ordered by key, so a message without a key is not sent.");
        }
    }

    private void prepare(Transaction transaction, Sql sql, List<Message> batch) {
        if (open.size() >= HALVES_MAX) {
            throw new TallyException(
                    "The open transactions have " + HALVES_MAX + " publishes. Commit more often, or use publishAll.");
        }
        checks.notePrepare();
        keeping.noteHalfMessage();
        var markers = new Markers(sql);
        Optional<Identity> recent = markers.canTestIdentity() ? home.recent() : Optional.empty();
        try {
            if (recent.isPresent()) {
                Identity expected = recent.get();
                if (markers.insertIfIn(expected, store(transaction, batch, expected.id()))) {
                    home.noteFound(expected);
                    return;
                }
                // That half message names the wrong database. It has no marker, so it rolls back.
            }
            markers.insert(store(transaction, batch, home.idOf(sql)));
        } catch (SQLException error) {
            throw SqlErrors.isDuplicateKey(error) ? new FencedException(error) : SqlErrors.explain(error);
        }
    }

    /** Stores a half message, which is decided once the transaction has ended. Returns the key of its marker. */
    private String store(Transaction transaction, List<Message> batch, String databaseId) {
        Half half = layouts.place(batch, placed -> preparer.prepare(placed, databaseId));
        open.add(half.id());
        transaction.whenFinal(() -> {
            Half finished = transaction.hasCommitReturned() ? half.afterCommit() : half;
            unconfirmed.send(half.id(), /* kib= */ 1, () -> ended.submit(finished));
            open.remove(half.id());
        });
        return half.id();
    }

    public boolean flush(Duration timeout) {
        return unconfirmed.flush(timeout);
    }

    /** Sends the remaining decisions until the deadline, or the grace after it. Checks decide the rest. */
    public void close(Deadline deadline) {
        checks.stop();
        Deadline soon = deadline.plus(Settings.SHUTDOWN_GRACE).within(LAST_CALLS);
        Threads.await(() -> open.isEmpty() && ended.isIdle() && checked.isIdle() && preparer.isIdle(), soon);
        if (!Threads.await(ended::isIdle, deadline) || !open.isEmpty()) {
            Problems.LOG.log(
                    Level.WARNING,
                    "The client has closed with undecided messages. They wait until a process of this service answers "
                            + "their checks. A longer shutdown-timeout gives decisions more time.");
        }
        ended.stop();
        checked.stop();
        unconfirmed.close();
        Future<?> deletion = upkeep.executor().submit(cleaner::deleteConfirmed);
        Threads.await(deletion::isDone, soon);
        upkeep.stop();
    }

    private void answer(Half half) {
        if (!open.contains(half.id())) {
            checked.submit(half);
        }
    }
}
