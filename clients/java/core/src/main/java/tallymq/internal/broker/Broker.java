package tallymq.internal.broker;

import com.google.common.util.concurrent.Futures;
import com.google.common.util.concurrent.ListenableFuture;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientInterceptors;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.StatusException;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.MetadataUtils;
import java.time.Duration;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import tallymq.TallyException;
import tallymq.internal.common.Causes;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Settings;
import tallymq.internal.common.Threads;

/** Makes calls, and repeats them across nodes. Futures complete on a network thread, so callbacks must not block. */
public final class Broker implements AutoCloseable {
    private static final long BACKOFF_MS_MAX = 500;
    /** Bounds the repeats of a rejected call, because a supplier may sign a new token each time. */
    private static final int TOKEN_CHANGES_MAX = 2;

    private static final Metadata.Key<String> AUTHORIZATION =
            Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
    private static final Metadata.Key<String> FORWARD =
            Metadata.Key.of("tallymq-forward", Metadata.ASCII_STRING_MARSHALLER);

    private final Settings.Cluster settings;
    private final Nodes nodes;
    private final CircuitBreaker breaker;
    private final Layouts layouts;
    private final SharedCalls shared;
    private final ScheduledExecutorService timer = Threads.daemons("timer", 1);
    private final Set<Call<?, ?>> running = ConcurrentHashMap.newKeySet();

    public Broker(Settings.Cluster settings) {
        this.settings = settings;
        this.nodes = new Nodes(settings);
        int nodeCount = Set.copyOf(settings.nodes()).size();
        // Longer than a probe can take, so that the circuit stays open from one probe to the next.
        Duration openFor = settings.timeout().multipliedBy(2);
        this.breaker = new CircuitBreaker(nodeCount, CircuitBreaker.UNREACHABLE_MIN, openFor);
        this.layouts = new Layouts(this, settings.timeout());
        this.shared = new SharedCalls(nodes, timer);
    }

    public Layouts layouts() {
        return layouts;
    }

    /** Returns an executor for tasks that never block. */
    public ScheduledExecutorService timer() {
        return timer;
    }

    /** Makes a call that is safe to repeat. Throws a TallyException. */
    public <Q, R> R call(MethodDescriptor<Q, R> method, Q request) {
        return await(start(method, request));
    }

    /** Starts a call that is safe to repeat. Cancelling the future cancels the call. */
    public <Q, R> CompletableFuture<R> start(MethodDescriptor<Q, R> method, Q request) {
        return start(method, request, 0);
    }

    /** Starts a call that the broker may hold for {@code waitMs}. */
    public <Q, R> CompletableFuture<R> start(MethodDescriptor<Q, R> method, Q request, long waitMs) {
        return startPoll(method, () -> request, waitMs);
    }

    /** Like {@link #start(MethodDescriptor, Object, long)}, with a new request for each attempt. */
    public <Q, R> CompletableFuture<R> startPoll(MethodDescriptor<Q, R> method, Supplier<Q> request, long waitMs) {
        return start(new Call<>(method, request, waitMs, null));
    }

    /** Starts a call for which the application waits. If the circuit is open, it may throw and send nothing. */
    public <Q, R> CompletableFuture<R> startPublish(MethodDescriptor<Q, R> method, Q request) {
        if (!settings.circuitBreaker()) {
            return start(method, request);
        }
        CircuitBreaker.Publish publish = breaker.begin();
        CompletableFuture<R> call = start(new Call<>(method, () -> request, 0, publish));
        // The caller waits for a second future, so that its next publish finds the circuit up to date.
        var ended = new CompletableFuture<R>();
        call.whenComplete((reply, error) -> {
            publish.end(error);
            if (error == null) {
                ended.complete(reply);
            } else {
                ended.completeExceptionally(error);
            }
        });
        ended.whenComplete((reply, error) -> call.cancel(true));
        return ended;
    }

    private <R> CompletableFuture<R> start(Call<?, R> call) {
        running.add(call);
        call.result.whenComplete((reply, error) -> running.remove(call));
        call.attempt(0);
        return call.result;
    }

    /** Waits for a call. After an interrupt, the call goes on. */
    public static <R> R await(CompletableFuture<R> call) {
        try {
            return call.get();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new TallyException("The thread was interrupted while it waited for the broker.", interrupted);
        } catch (ExecutionException failed) {
            if (failed.getCause() instanceof TallyException error) {
                error.fillInStackTrace(); // The network thread's stack would not show the caller.
                throw error;
            }
            throw new TallyException("The call to the broker failed: " + failed.getMessage(), failed);
        }
    }

    /** Passes on each reply of a stream, until it ends, fails or is silent for too long, or calls leave its node. */
    public <Q, R> void stream(MethodDescriptor<Q, R> method, Q request, long silenceMsMax, Consumer<R> consumer)
            throws InterruptedException {
        Nodes.Node node = nodes.current();
        var stream = ClientCalls.blockingV2ServerStreamingCall(
                withHeaders(node, token()), method, CallOptions.DEFAULT, request);
        try {
            R reply;
            while ((reply = stream.read(silenceMsMax, TimeUnit.MILLISECONDS)) != null) {
                node.noteAnswer();
                consumer.accept(reply);
                if (!node.equals(nodes.current())) {
                    return;
                }
            }
        } catch (StatusException error) {
            BrokerException failure = nodes.failed(node, error);
            if (failure.suggestsAnotherToken()) {
                reloadToken();
            }
            throw failure;
        } catch (TimeoutException silence) {
            throw nodes.failed(
                    node,
                    Status.DEADLINE_EXCEEDED.withDescription("no heartbeat").asException());
        } finally {
            stream.cancel("The client has stopped reading.", null);
        }
    }

    @Override
    public void close() {
        timer.shutdownNow();
        running.forEach(call -> call.result.completeExceptionally(new TallyException("The client is closed.")));
        nodes.close();
    }

    private Channel withHeaders(Nodes.Node node, @Nullable String token) {
        var headers = new Metadata();
        headers.put(FORWARD, "leader");
        if (token != null) {
            headers.put(AUTHORIZATION, "Bearer " + token);
        }
        return ClientInterceptors.intercept(node.channel(), MetadataUtils.newAttachHeadersInterceptor(headers));
    }

    private @Nullable String token() {
        return settings.token() == null ? null : readToken(settings.token());
    }

    private void reloadToken() {
        if (settings.token() instanceof TokenFile file) {
            file.reload();
        }
    }

    private static String readToken(Supplier<String> supplier) {
        String token;
        try {
            token = supplier.get().strip();
        } catch (RuntimeException | Error error) {
            throw new TokenException(error);
        }
        // gRPC would drop such a header, and log its bytes.
        if (!token.chars().allMatch(character -> character >= ' ' && character <= '~')) {
            throw new TallyException("The token has a line break, or another character that is not printable ASCII.");
        }
        return token;
    }

    /** An outage of the source of tokens, which is no fault of a node or a message. */
    private static final class TokenException extends TallyException {
        private static final long serialVersionUID = 1;

        TokenException(Throwable cause) {
            super("The supplier of the token has failed: " + Causes.describe(cause), cause);
        }

        @Override
        public boolean isRetryable() {
            return true;
        }
    }

    /** A unary call and its retries. */
    private final class Call<Q, R> implements SharedCalls.Member<Q, R> {
        final CompletableFuture<R> result = new CompletableFuture<>();
        private final MethodDescriptor<Q, R> method;
        private final Supplier<Q> request;
        private final long waitMs;
        private final CircuitBreaker.@Nullable Publish publish;
        private final Deadline deadline = Deadline.after(settings.timeout());
        private @Nullable String sentToken;
        private int rejections;

        Call(
                MethodDescriptor<Q, R> method,
                Supplier<Q> request,
                long waitMs,
                CircuitBreaker.@Nullable Publish publish) {
            this.method = method;
            this.request = request;
            this.waitMs = waitMs;
            this.publish = publish;
        }

        void attempt(int retries) {
            if (result.isDone()) {
                return;
            }
            try {
                sentToken = token();
                if (retries > 0 || !shared.offer(method, this)) {
                    sendAlone(retries);
                }
            } catch (RuntimeException | Error error) {
                // On the timer's thread, it would end the renewal of leases, or leave the caller waiting for ever.
                result.completeExceptionally(error);
            }
        }

        @Override
        public Q request() {
            return request.get();
        }

        @Override
        public ListenableFuture<?> sendAlone(int retries) {
            if (result.isDone()) {
                return Futures.immediateVoidFuture();
            }
            try {
                Nodes.Node node = nodes.current();
                var reply = invoke(node, method, request());
                result.whenComplete((value, error) -> reply.cancel(true));
                reply.addListener(() -> finish(node, reply, retries), Runnable::run);
                return reply;
            } catch (RuntimeException | Error error) {
                result.completeExceptionally(error);
                return Futures.immediateVoidFuture();
            }
        }

        @Override
        public <B, S> ListenableFuture<S> invoke(Nodes.Node node, MethodDescriptor<B, S> descriptor, B message) {
            long leftMs = Math.max(deadline.leftMs(), BACKOFF_MS_MAX);
            Channel channel = withHeaders(node, sentToken);
            return node.endpoint().attempts().start(channel, descriptor, message, waitMs, leftMs, timer);
        }

        /** The key may have been rotated since it was read. */
        private void repeatWithNewToken(BrokerException rejection, int retries) {
            try {
                reloadToken();
                if (Objects.equals(token(), sentToken)) {
                    result.completeExceptionally(rejection);
                } else {
                    attempt(retries);
                }
            } catch (TallyException unreadable) {
                result.completeExceptionally(unreadable);
            }
        }

        @Override
        public void finish(Nodes.Node node, Future<R> reply, int retries) {
            try {
                if (!reply.isCancelled()) {
                    R value = Futures.getDone(reply);
                    node.noteAnswer();
                    result.complete(value);
                }
            } catch (ExecutionException failed) {
                BrokerException error = nodes.failed(node, Objects.requireNonNull(failed.getCause()));
                if (error.suggestsAnotherToken() && ++rejections <= TOKEN_CHANGES_MAX) {
                    timer.execute(() -> repeatWithNewToken(error, retries));
                    return;
                }
                long pauseMs = error.retryAfterMs() + Threads.backoffMs(retries, BACKOFF_MS_MAX);
                if (publish != null) {
                    publish.noteFailedAttempt(node.address(), error);
                }
                boolean mayRetry = error.isRetryable() && pauseMs < deadline.leftMs() && !timer.isShutdown();
                if (mayRetry && (publish == null || publish.mayGoOn())) {
                    timer.schedule(() -> attempt(retries + 1), pauseMs, TimeUnit.MILLISECONDS);
                } else {
                    result.completeExceptionally(error);
                }
            }
        }
    }
}
