package tallymq.internal.sending;

import com.google.common.collect.Lists;
import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BiConsumer;
import tallymq.TallyException;
import tallymq.internal.common.Problems;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.Identity;
import tallymq.internal.tables.Lineage;
import tallymq.internal.tables.Markers;
import tallymq.internal.tables.Sql;
import tallymq.internal.tables.SqlErrors;

/**
 * Asks the database whether half messages have committed. A marker proves a commit in any database. A missing marker
 * proves a rollback only in the database that the message names, and only once a fence has taken its place.
 */
record Resolver(Database database, Home home, String service, Problems problems) {
    /** One locked id makes all ids of a statement wait. */
    private static final int FENCED_MAX = 20;
    /** After so many lock timeouts, the rest is left to later checks. */
    private static final int LOCKED_MAX = 3;

    /** Calls {@code decide} with each half message whose outcome is final, and with whether it has committed. */
    void resolve(List<Half> halves, BiConsumer<Half, Boolean> decide) {
        Set<String> marked = findMarked(halves);
        var unmarked = new ArrayList<Half>();
        for (Half half : halves) {
            if (marked.contains(half.id())) {
                decide.accept(half, true);
            } else {
                unmarked.add(half);
            }
        }
        Collections.shuffle(unmarked); // So that a long transaction does not always stop the same others.
        var chunks = new ArrayDeque<>(Lists.partition(unmarked, FENCED_MAX));
        int locked = 0;
        while (!chunks.isEmpty() && locked < LOCKED_MAX) {
            List<Half> chunk = chunks.remove();
            if (!fence(chunk, decide)) {
                if (chunk.size() > 1) {
                    chunks.addAll(Lists.partition(chunk, 1));
                } else {
                    locked++;
                }
            }
        }
    }

    /**
     * Reads the markers even after a successful COMMIT. The library does not see the application's statements, so it
     * cannot know whether one of them has undone a marker.
     */
    private Set<String> findMarked(List<Half> halves) {
        if (halves.stream().allMatch(Half::hasCommitReturned)) {
            // Those COMMITs have waited for a synchronous replica already, so this transaction need not write.
            return database.read(sql -> new Markers(sql).find(ids(halves)));
        }
        return database.query(sql -> new Markers(sql).findDurably(ids(halves)));
    }

    /** Returns false if one of the transactions is still open. */
    private boolean fence(List<Half> halves, BiConsumer<Half, Boolean> decide) {
        Map<String, Boolean> outcomes;
        try {
            // One transaction does both, so that the fences are written to the server that was examined.
            outcomes = database.query(sql -> {
                List<Half> local = withoutForeign(sql, halves);
                return local.isEmpty() ? Map.of() : new Markers(sql).fence(ids(local));
            });
        } catch (TallyException error) {
            if (SqlErrors.isLocked(error)) {
                return false;
            }
            throw error;
        }
        for (Half half : halves) {
            Boolean committed = outcomes.get(half.id());
            if (committed != null) {
                decide.accept(half, committed);
            }
        }
        return true;
    }

    private List<Half> withoutForeign(Sql sql, List<Half> halves) throws SQLException {
        var lineage = new Lineage(sql, Identity.read(sql).id());
        var local = new ArrayList<Half>();
        for (Half half : halves) {
            String named = half.database();
            if (named.isEmpty() || home.hasReplaced(named) || lineage.holds(named, half.preparedMs())) {
                local.add(half);
            } else {
                lineage.noteForeign(service, named);
                problems.logRarely(
                        Level.ERROR,
                        "A transaction ran in another database, and waits for a client of that one",
                        half.id() + ". Give each database and each copy its own service name. If this database has "
                                + "replaced the other, run `tallymq transaction adopt " + named + " DATABASE_URL`.");
            }
        }
        return local;
    }

    private static List<String> ids(List<Half> halves) {
        return halves.stream().map(Half::id).toList();
    }
}
