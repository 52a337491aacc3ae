package tallymq.internal.common;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.ByteArrayOutputStream;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import java.util.logging.StreamHandler;
import org.junit.jupiter.api.Test;
import tallymq.TallyException;

class ProblemsTest {
    private final Problems problems = new Problems();

    @Test
    void aLoopIsNamedFromTenSecondsOfFailuresUntilItsNextSuccess() {
        long longAgoNanos = System.nanoTime() - Duration.ofSeconds(10).toNanos();
        problems.noteFailure("Pruning", longAgoNanos, new TallyException("first"));
        problems.noteFailure("Pruning", System.nanoTime(), new TallyException("latest"));
        assertThat(problems.notices().values()).containsExactly("Pruning keeps failing: latest");
        assertThat(problems.current()).isEmpty();

        problems.clear("Pruning");
        problems.noteFailure("Pruning", System.nanoTime(), new TallyException("again"));
        assertThat(problems.notices()).isEmpty();
    }

    @Test
    void aNewKindOfDatabaseErrorIsLoggedAtOnce() {
        var lines = new ByteArrayOutputStream();
        var handler = new StreamHandler(lines, new SimpleFormatter());
        Logger logger = Logger.getLogger("tallymq");
        logger.addHandler(handler);
        problems.warn("Handling", new SQLException("broken pipe", "08006"));
        problems.warn("Handling", new SQLException("broken pipe", "08006"));
        problems.warn("Handling", new SQLException("read-only", "25006"));
        logger.removeHandler(handler);
        handler.flush();
        assertThat(lines.toString(UTF_8).lines().filter(line -> line.contains("Handling failed")))
                .hasSize(2);
        assertThat(lines.toString(UTF_8)).contains("read-only");
    }

    @Test
    void aFailedTaskDoesNotWaitForItsInterval() {
        var tries = new AtomicInteger();
        var repeated = new CompletableFuture<Boolean>();
        var upkeep = new Upkeep("test", 1, problems);
        upkeep.repeat("Pruning", Duration.ofDays(1), () -> {
            if (tries.incrementAndGet() == 1) {
                throw new TallyException("the database is down");
            }
            repeated.complete(true);
        });
        assertThat(repeated).succeedsWithin(Duration.ofMinutes(1));
        upkeep.stop();
    }
}
