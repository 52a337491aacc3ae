package tallymq.internal.broker;

import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.NameResolverRegistry;
import io.grpc.TlsChannelCredentials;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Settings;

/** A channel to each node. Calls stay with one node until it fails, so that the node can batch them. */
final class Nodes implements AutoCloseable {
    private static final int REPLY_BYTES_MAX = 8 << 20;

    static {
        // The registry is that of the library's private copy of gRPC.
        NameResolverRegistry.getDefaultRegistry().register(new UnderscoreHosts());
    }

    private final List<Node> all;
    private final AtomicReference<Node> current;

    record Node(String address, ManagedChannel channel) {}

    Nodes(Settings.Cluster settings) {
        ChannelCredentials credentials = credentials(settings.tls());
        all = settings.nodes().stream()
                .map(address -> connect(address, credentials))
                .toList();
        current = new AtomicReference<>(all.get(ThreadLocalRandom.current().nextInt(all.size())));
    }

    Node current() {
        return Objects.requireNonNull(current.get());
    }

    /** Translates the error of a call, and leaves the node if the node may be the cause. */
    BrokerException failed(Node node, Throwable cause) {
        var error = BrokerException.of(node.address(), cause);
        if (error.suggestsAnotherNode()) {
            current.compareAndSet(node, all.get((all.indexOf(node) + 1) % all.size()));
            // Callers have their own backoff, and gRPC's would grow to two minutes.
            node.channel().resetConnectBackoff();
        }
        if (error.isSilence()) {
            node.channel().enterIdle(); // The next call opens a new connection.
        }
        return error;
    }

    @Override
    public void close() {
        all.forEach(node -> node.channel().shutdownNow());
    }

    private static Node connect(String address, ChannelCredentials credentials) {
        String scheme = address.contains("_") ? UnderscoreHosts.SCHEME : "dns";
        ManagedChannel channel = Grpc.newChannelBuilder(
                        scheme + ":///" + address.replace("[", "%5B").replace("]", "%5D"), credentials)
                .directExecutor()
                .disableRetry()
                .userAgent("tallymq-java")
                .maxInboundMessageSize(REPLY_BYTES_MAX)
                .keepAliveTime(10, TimeUnit.SECONDS)
                .keepAliveTimeout(5, TimeUnit.SECONDS)
                .keepAliveWithoutCalls(true)
                .build();
        return new Node(address, channel);
    }

    private static ChannelCredentials credentials(Settings.@Nullable Tls tls) {
        if (tls == null) {
            return InsecureChannelCredentials.create();
        }
        var builder = TlsChannelCredentials.newBuilder();
        if (tls.keys() != null) {
            builder.keyManager(tls.keys().getKeyManagers());
        }
        if (tls.trust() != null) {
            builder.trustManager(tls.trust().getTrustManagers());
        }
        return builder.build();
    }
}
