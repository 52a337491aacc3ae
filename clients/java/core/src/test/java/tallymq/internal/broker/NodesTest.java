package tallymq.internal.broker;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import tallymq.internal.common.Settings;

/** No call is made, so no connection is opened. */
class NodesTest {
    @Test
    void aSingleAddressIsLeftOnceForAllCallsThatFailOnItsConnection() {
        var settings = new Settings.Cluster(List.of("127.0.0.1:1"), null, null, Duration.ofSeconds(1), false);
        try (var nodes = new Nodes(settings)) {
            Nodes.Node lost = nodes.current();
            nodes.leave(lost);
            Nodes.Node successor = nodes.current();
            assertThat(successor).isNotEqualTo(lost);
            nodes.leave(lost);
            assertThat(nodes.current()).isEqualTo(successor);
        }
    }
}
