package bank;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Attributes;
import io.grpc.EquivalentAddressGroup;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.NameResolver;
import io.grpc.NameResolverProvider;
import io.grpc.NameResolverRegistry;
import io.grpc.StatusOr;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.List;

/** Connects to several nodes. grpc-java has no resolver for a list, so this class adds the scheme "nodes". */
final class Nodes extends NameResolverProvider {
  static {
    NameResolverRegistry.getDefaultRegistry().register(new Nodes());
  }

  /** Returns a channel to addresses such as "a:7070,b:7070". It avoids dead nodes, and notices silent connections. */
  static ManagedChannel connect(String addresses) {
    return Grpc.newChannelBuilder("nodes:///" + addresses, InsecureChannelCredentials.create())
        .defaultLoadBalancingPolicy("round_robin")
        .keepAliveTime(10, SECONDS)
        .keepAliveTimeout(5, SECONDS)
        .keepAliveWithoutCalls(true)
        .build();
  }

  @Override
  public NameResolver newNameResolver(URI target, NameResolver.Args args) {
    List<String> addresses = List.of(target.getPath().substring(1).split(","));
    return new NameResolver() {
      private Listener2 listener;

      @Override
      public String getServiceAuthority() {
        return addresses.getFirst();
      }

      @Override
      public void start(Listener2 listener) {
        this.listener = listener;
        refresh();
      }

      /** The channel calls this when a connection fails, so a node's new IP address is found. */
      @Override
      public void refresh() {
        args.getOffloadExecutor().execute(() -> {
          var found = StatusOr.fromValue(addresses.stream().map(Nodes::lookUp).toList());
          listener.onResult(ResolutionResult.newBuilder().setAddressesOrError(found).build());
        });
      }

      @Override
      public void shutdown() {}
    };
  }

  private static EquivalentAddressGroup lookUp(String address) {
    URI parts = URI.create("//" + address);
    // With TLS, each node's certificate is checked against its own name.
    var name = Attributes.newBuilder().set(EquivalentAddressGroup.ATTR_AUTHORITY_OVERRIDE, address).build();
    return new EquivalentAddressGroup(new InetSocketAddress(parts.getHost(), parts.getPort()), name);
  }

  @Override
  public String getDefaultScheme() {
    return "nodes";
  }

  @Override
  protected boolean isAvailable() {
    return true;
  }

  /** Below that of the DNS resolver, which so remains the default for other channels. */
  @Override
  protected int priority() {
    return 0;
  }
}
