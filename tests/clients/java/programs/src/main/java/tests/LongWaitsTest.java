package tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.net.InetAddress;
import java.net.ServerSocket;
import org.junit.jupiter.api.Test;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;

/** What happens only after one of the library's longer waits. */
class LongWaitsTest {
    /** The JVM's hosts file gives the name two addresses. The first accepts connections, and never answers. */
    @Test
    void aNewClientLeavesASilentAddressForTheNamesNextOne() throws Exception {
        int port = Integer.parseInt(App.NODES.substring(App.NODES.indexOf(':') + 1));
        try (var silent = new ServerSocket(port, 50, InetAddress.getByName("127.0.0.2"));
                App app = new App("tallymq.nodes=two-nodes:" + port).start(App.Collector.class)) {
            assertThat(app.drain()).isEmpty();
            silent.setSoTimeout(1000);
            silent.accept().close(); // The client has tried it.
        }
    }

    @Test
    void onlyAnApplicationThatNeverBecomesReadyWarnsOfItsListeners() throws Exception {
        String warning = "No listener has started";
        try (var logs = new Logs();
                App ready = new App().asInBoot().start(App.Collector.class);
                App stuck = new App().asInBoot().start(App.Collector.class)) {
            AvailabilityChangeEvent.publish(ready.context, ReadinessState.ACCEPTING_TRAFFIC);
            App.await("the warning", () -> logs.has(warning, "never returns"));
            AvailabilityChangeEvent.publish(stuck.context, ReadinessState.ACCEPTING_TRAFFIC);
            assertThat(stuck.drain()).isEmpty();
            assertThat(logs.events()).filteredOn(line -> line.getMessage().startsWith(warning)).hasSize(1);
        }
    }
}
