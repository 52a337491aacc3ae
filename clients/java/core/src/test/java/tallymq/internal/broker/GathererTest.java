package tallymq.internal.broker;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.google.common.util.concurrent.SettableFuture;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import tallymq.internal.common.Threads;

@Timeout(120)
class GathererTest {
    private record Call(List<String> items, SettableFuture<String> reply) {}

    private final ScheduledExecutorService timer = Threads.daemons("test", 1);
    private final Semaphore timerMayRun = new Semaphore(0);
    private final BlockingQueue<Call> calls = new LinkedBlockingQueue<>();
    private final Gatherer<String> gatherer = new Gatherer<>(timer, 0, items -> {
        var call = new Call(items, SettableFuture.create());
        calls.add(call);
        return call.reply();
    });

    @BeforeEach
    void holdTheTimer() {
        timer.execute(timerMayRun::acquireUninterruptibly);
    }

    @AfterEach
    void stopTheTimer() {
        timerMayRun.release();
        timer.shutdownNow();
    }

    @Test
    void aLoneItemLeavesAtOnceAndLaterOnesTogetherAfterItsReply() {
        List.of("a", "b", "c").forEach(item -> gatherer.add(item, 1));
        Call first = calls.remove();
        assertEquals(List.of("a"), first.items());
        assertEquals(0, calls.size());
        first.reply().set("done");
        assertEquals(List.of("b", "c"), calls.remove().items());
    }

    @Test
    void aFullBatchDoesNotWait() {
        for (int count = 0; count < 1 + 128; count++) {
            gatherer.add("small", 1);
        }
        for (int count = 0; count < 32; count++) {
            gatherer.add("large", 16 << 10);
        }
        assertEquals(
                List.of(1, 128, 32),
                calls.stream().map(call -> call.items().size()).toList());
    }

    @Test
    void aCallThatHangsHoldsUpOthersOnlyOnce() throws Exception {
        gatherer.add("hangs", 1);
        calls.remove();
        gatherer.add("waits", 1);
        timerMayRun.release();
        calls.take().reply().set("done");
        timer.submit(() -> {}).get();
        holdTheTimer();
        gatherer.add("at once", 1);
        assertEquals(List.of("at once"), calls.remove().items());
    }
}
