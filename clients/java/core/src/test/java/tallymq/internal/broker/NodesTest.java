package tallymq.internal.broker;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.ConnectivityState;
import io.grpc.ManagedChannel;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import tallymq.internal.common.Settings;

class NodesTest {
    /** No call is made, so no connection is opened. */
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

    @Test
    void eachAddressThatRefusesIsLeftWithoutAPause() throws Exception {
        // A port that is bound and does not listen refuses every connection.
        try (var refusing = new Socket()) {
            refusing.bind(new InetSocketAddress(InetAddress.getByName("127.0.0.1"), 0));
            List<String> address = List.of("127.0.0.1:" + refusing.getLocalPort());
            try (var nodes = new Nodes(new Settings.Cluster(address, null, null, Duration.ofSeconds(1), false))) {
                for (int refusals = 0; refusals < 5; refusals++) {
                    Nodes.Node refused = nodes.current();
                    awaitFailure(refused.channel());
                    nodes.leave(refused);
                    assertThat(nodes.current()).isNotEqualTo(refused);
                    awaitChange(refused.channel(), ConnectivityState.TRANSIENT_FAILURE);
                }
            }
        }
    }

    private static void awaitFailure(ManagedChannel channel) throws InterruptedException {
        ConnectivityState state;
        while ((state = channel.getState(true)) != ConnectivityState.TRANSIENT_FAILURE) {
            awaitChange(channel, state);
        }
    }

    private static void awaitChange(ManagedChannel channel, ConnectivityState from) throws InterruptedException {
        var changed = new CountDownLatch(1);
        channel.notifyWhenStateChanged(from, changed::countDown);
        assertThat(changed.await(1, TimeUnit.MINUTES)).isTrue();
    }
}
