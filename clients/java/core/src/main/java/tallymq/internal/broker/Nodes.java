package tallymq.internal.broker;

import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.NameResolverRegistry;
import io.grpc.TlsChannelCredentials;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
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

    static final class Node {
        private final String address;
        private final @Nullable Supplier<Settings.Tls> source;
        /** Replaced channels whose calls may still be running. */
        private final List<ManagedChannel> draining = new ArrayList<>();

        private Settings.@Nullable Tls tls;
        private ManagedChannel channel;

        private Node(String address, @Nullable Supplier<Settings.Tls> source) {
            this.address = address;
            this.source = source;
            tls = source == null ? null : source.get();
            channel = connect(address, credentials(tls));
        }

        String address() {
            return address;
        }

        /**
         * A renewed certificate needs a new channel, because the old one could resume the old TLS session. Even a
         * connected channel is replaced, since it may have reconnected by itself after the renewal.
         */
        synchronized ManagedChannel channel() {
            Settings.Tls latest = source == null ? null : source.get();
            if (!Objects.equals(latest, tls) && !channel.isShutdown()) {
                ManagedChannel previous = channel;
                channel = connect(address, credentials(latest));
                tls = latest;
                draining.removeIf(ManagedChannel::isTerminated);
                draining.add(previous.shutdown());
            }
            return channel;
        }

        private synchronized List<ManagedChannel> channels() {
            var channels = new ArrayList<>(draining);
            channels.add(channel);
            return channels;
        }
    }

    Nodes(Settings.Cluster settings) {
        all = settings.nodes().stream()
                .map(address -> new Node(address, settings.tls()))
                .toList();
        current = new AtomicReference<>(all.get(ThreadLocalRandom.current().nextInt(all.size())));
    }

    Node current() {
        return Objects.requireNonNull(current.get());
    }

    /** Moves on to the next node, unless another call has done so. */
    void leave(Node node) {
        current.compareAndSet(node, all.get((all.indexOf(node) + 1) % all.size()));
    }

    /** Translates the error of a call, and leaves the node if the node may be the cause. */
    BrokerException failed(Node node, Throwable cause) {
        var error = BrokerException.of(node.address(), cause);
        if (error.suggestsAnotherNode()) {
            leave(node);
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
        all.forEach(node -> node.channels().forEach(ManagedChannel::shutdownNow));
    }

    private static ManagedChannel connect(String address, ChannelCredentials credentials) {
        String scheme = address.contains("_") ? UnderscoreHosts.SCHEME : "dns";
        return Grpc.newChannelBuilder(
                        scheme + ":///" + address.replace("[", "%5B").replace("]", "%5D"), credentials)
                .directExecutor()
                .disableRetry()
                .userAgent("tallymq-java")
                .maxInboundMessageSize(REPLY_BYTES_MAX)
                .keepAliveTime(10, TimeUnit.SECONDS)
                .keepAliveTimeout(5, TimeUnit.SECONDS)
                .keepAliveWithoutCalls(true)
                .build();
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
