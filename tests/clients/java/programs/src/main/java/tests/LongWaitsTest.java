package tests;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;

/** The warnings that come only after half a minute. */
class LongWaitsTest {
    @Test
    void onlyAnApplicationThatNeverBecomesReadyWarnsOfItsListeners() throws Exception {
        String warning = "No listener has started";
        try (var logs = new Logs();
                App ready = new App("tallymq.start-handlers=when-ready").start(App.Collector.class);
                App stuck = new App("tallymq.start-handlers=when-ready").start(App.Collector.class)) {
            AvailabilityChangeEvent.publish(ready.context, ReadinessState.ACCEPTING_TRAFFIC);
            App.await("the warning", () -> logs.has(warning, "If a runner never returns"));
            AvailabilityChangeEvent.publish(stuck.context, ReadinessState.ACCEPTING_TRAFFIC);
            assertThat(stuck.drain()).isEmpty();
            assertThat(logs.events()).filteredOn(line -> line.getMessage().startsWith(warning)).hasSize(1);
        }
    }
}
