import { type ChannelCredentials, Client, connectivityState } from "@grpc/grpc-js";
import { now } from "../common/time.js";
import { type Address, hostOf } from "./addresses.js";
import { serverNameOf } from "./server-names.js";

const CHANNEL_OPTIONS = {
  "grpc.primary_user_agent": "tallymq-node",
  "grpc.max_receive_message_length": 8 << 20,
  "grpc.enable_retries": 0,
  "grpc.service_config_disable_resolution": 1,
  // For a name that gRPC resolves itself: a new channel must be able to reach another of its addresses.
  "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ pick_first: { shuffleAddressList: true } }] }),
  "grpc.initial_reconnect_backoff_ms": 100,
  "grpc.max_reconnect_backoff_ms": 1_000,
  "grpc.dns_min_time_between_resolutions_ms": 1_000,
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 5_000,
  "grpc.keepalive_permit_without_calls": 1,
  // Otherwise a new channel would take over the dead connection of the one that it replaces.
  "grpc.use_local_subchannel_pool": 1,
};

/** One channel to one address. It connects only when it is asked to, or at its first call. */
export class Node {
  readonly client: Client;
  readonly createdAt = now();
  isClosed = false;
  /** Until this time, a recent call or probe stands for the node's link to its cluster. */
  probeAt = 0;

  /**
   * @param mayUseProxy - whether gRPC follows `http_proxy` and its like
   * @param onChange - called whenever the channel's state has changed
   */
  constructor(
    readonly address: Address,
    readonly credentials: ChannelCredentials,
    mayUseProxy: boolean,
    private readonly onChange: () => void,
  ) {
    const { name, target } = address;
    // A channel to one address of a name still presents that name, and verifies the certificate for it.
    this.client = new Client(target, credentials, {
      ...CHANNEL_OPTIONS,
      "grpc.enable_http_proxy": Number(mayUseProxy),
      "grpc.default_authority": name,
      "grpc.ssl_target_name_override": serverNameOf(hostOf(name)),
    });
    this.#watch();
  }

  get isConnected(): boolean {
    return !this.isClosed && this.#state === connectivityState.READY;
  }

  /** Whether its last attempt to connect has failed. It keeps trying. */
  get hasFailed(): boolean {
    return this.#state === connectivityState.TRANSIENT_FAILURE;
  }

  connect(): void {
    if (!this.isClosed) this.client.getChannel().getConnectivityState(true);
  }

  /**
   * Running calls finish. gRPC gives a channel that is closed between two attempts one more. If that succeeds, the idle
   * connection stays until its node stops, but it does not keep the process alive.
   */
  close(): void {
    this.isClosed = true;
    this.client.close();
    // If its resolver's answer was already queued, gRPC connects the closed channel, and would keep that connection.
    setImmediate(() => this.client.close());
  }

  get #state(): connectivityState {
    return this.client.getChannel().getConnectivityState(false);
  }

  #watch(): void {
    if (this.isClosed) return;
    this.client.getChannel().watchConnectivityState(this.#state, Infinity, () => {
      this.onChange();
      this.#watch();
    });
  }
}
