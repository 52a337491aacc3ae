package tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;

/** The circuit breaker on three nodes. TEST_PIDS has their processes, the leader's first. */
class ElectionTest {
    @AutoClose("shutdownNow")
    private final ExecutorService threads = Executors.newCachedThreadPool();

    private final AtomicInteger sent = new AtomicInteger();
    private final Set<String> failures = ConcurrentHashMap.newKeySet();

    @Test
    void anElectionFailsNoPublishButALostQuorumDoes() throws Exception {
        List<ProcessHandle> nodes = Stream.of(System.getenv("TEST_PIDS").split(","))
                .map(pid -> ProcessHandle.of(Long.parseLong(pid)).orElseThrow())
                .toList();
        try (App app = new App("tallymq.circuit-breaker=true", "tallymq.timeout=30s", "tallymq.shutdown-timeout=0").start()) {
            Runnable caller = () -> keepSending(app);
            Collections.nCopies(3, caller).forEach(threads::execute);
            awaitMessages();
            nodes.getFirst().destroyForcibly();
            awaitMessages();
            assertThat(failures).isEmpty();
            nodes.get(1).destroyForcibly();
            App.await("the open circuit", () -> failures.toString().contains("The broker is down"));
            threads.shutdownNow();
        }
    }

    private void keepSending(App app) {
        while (!threads.isShutdown()) {
            try {
                app.send(app.message("A"));
                sent.incrementAndGet();
            } catch (RuntimeException error) {
                failures.add(error.toString());
            }
        }
    }

    private void awaitMessages() throws Exception {
        int before = sent.get();
        App.await("further messages", () -> sent.get() > before + 50);
    }
}
