package tallymq.internal.broker;

import io.grpc.EquivalentAddressGroup;
import io.grpc.NameResolver;
import io.grpc.NameResolverProvider;
import io.grpc.Status;
import io.grpc.StatusOr;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Executor;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** Resolves {@code underscore:///host:port}. gRPC's own resolver refuses such names, which Docker Compose hands out. */
final class UnderscoreHosts extends NameResolverProvider {
    static final String SCHEME = "underscore";

    @Override
    protected boolean isAvailable() {
        return true;
    }

    @Override
    protected int priority() {
        return 0;
    }

    @Override
    public String getDefaultScheme() {
        return SCHEME;
    }

    @Override
    public NameResolver newNameResolver(URI target, NameResolver.Args args) {
        return new Resolver(target.getPath().substring(1), Objects.requireNonNull(args.getOffloadExecutor()));
    }

    private static final class Resolver extends NameResolver {
        private final String address;
        private final Executor background;
        private @Nullable Listener2 listener;

        Resolver(String address, Executor background) {
            this.address = address;
            this.background = background;
        }

        @Override
        public String getServiceAuthority() {
            return address;
        }

        @Override
        public void start(Listener2 listener) {
            this.listener = listener;
            refresh();
        }

        @Override
        public void refresh() {
            Listener2 started = Objects.requireNonNull(listener);
            background.execute(() -> started.onResult(
                    ResolutionResult.newBuilder().setAddressesOrError(resolve()).build()));
        }

        @Override
        public void shutdown() {}

        private StatusOr<List<EquivalentAddressGroup>> resolve() {
            int colon = address.lastIndexOf(':');
            String host = address.substring(0, colon);
            int port = Integer.parseInt(address.substring(colon + 1));
            try {
                return StatusOr.fromValue(Stream.of(InetAddress.getAllByName(host))
                        .map(each -> new EquivalentAddressGroup(new InetSocketAddress(each, port)))
                        .toList());
            } catch (UnknownHostException | IllegalArgumentException error) {
                return StatusOr.fromStatus(Status.UNAVAILABLE.withCause(error));
            }
        }
    }
}
