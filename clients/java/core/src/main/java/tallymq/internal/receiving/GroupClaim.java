package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.util.Optional;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.ClaimGroupReply;
import tallymq.v1.ClaimGroupRequest;

/**
 * Keeps a listener from receiving while its group runs on another database, as a staging copy's would, or
 * while the cluster lacks a change of the group's filter.
 *
 * <p>The broker decides, and the listener keeps a ClaimGroup call open to hear of it. Only a reply makes a listener
 * wait. So a listener begins if the broker or the database cannot answer, and an error leaves the last reply in force.
 * After an outage of the broker, the listener lets the call be repeated before it handles its first messages.
 */
final class GroupClaim {
    private static final int WAIT_MS = 30_000;
    /** One look, and the 3 s after which a node that finds no leader answers a first call by itself. */
    private static final long FIRST_TRY_MS_MAX = 6000;

    private static final long PAUSE_MS = 1000;
    /** For errors that a quick retry would not cure, such as that of a server without the call. */
    private static final long LONG_PAUSE_MS = 30_000;

    private static final String WAITS =
            "The listener waits, because its group runs on another database. The log names both databases.";
    private static final String LACKS_FILTER =
            "The listener waits, because the cluster has lost a change of its group's filter. The log names the command.";
    private static final String SHARES = "The listener shares its group with another database, and gets only some of "
            + "the messages. The log names both databases.";

    private final Listener.Options options;
    private final InboxIdentity identity;
    private final FilterMark mark;
    private final Broker broker;
    private final Consumer<Boolean> obey;
    private final Thread thread;
    private final CountDownLatch firstTry = new CountDownLatch(1);
    /** Open once the broker has answered or refused a call, or {@link #catchUp} has waited for that. */
    private final CountDownLatch caughtUp = new CountDownLatch(1);

    private volatile ClaimGroupReply reply = ClaimGroupReply.getDefaultInstance();
    /** How many looks at the database had begun when the reply's token first came. */
    private long looksBeforeToken;

    /** {@code obey} gets {@link #mustWait} after each reply. */
    GroupClaim(
            Listener.Options options, InboxIdentity identity, FilterMark mark, Broker broker, Consumer<Boolean> obey) {
        this.options = options;
        this.identity = identity;
        this.mark = mark;
        this.broker = broker;
        this.obey = obey;
        this.thread = Threads.named("claim-" + options.topic(), true).newThread(this::run);
    }

    /** Starts the claim, unless it has been started. Returns once {@link #mustWait} is known, or cannot be soon. */
    void begin() throws InterruptedException {
        if (thread.getState() == Thread.State.NEW) {
            thread.start();
            firstTry.await(FIRST_TRY_MS_MAX, TimeUnit.MILLISECONDS);
        }
    }

    /** Waits once for the repeat of a first call that an outage of the broker has failed. This may be a copy. */
    void catchUp() {
        try {
            if (identity.lastSighting().isPresent()) {
                caughtUp.await(FIRST_TRY_MS_MAX, TimeUnit.MILLISECONDS);
                caughtUp.countDown();
            }
        } catch (InterruptedException stopped) {
            Thread.currentThread().interrupt();
        }
    }

    /** Cancels the open call, which tells the broker that the listener has stopped. */
    void stop() {
        thread.interrupt();
    }

    boolean mustWait() {
        return reply.getMustWait();
    }

    String filterMark() {
        return mark.value();
    }

    synchronized void awaitAllowed() throws InterruptedException {
        while (mustWait()) {
            wait();
        }
    }

    Optional<String> problem() {
        ClaimGroupReply last = reply;
        if (last.getIsFilterLost()) {
            return Optional.of(LACKS_FILTER);
        }
        return last.getProblem().isEmpty() ? Optional.empty() : Optional.of(last.getMustWait() ? WAITS : SHARES);
    }

    private void run() {
        try {
            boolean mustLook = true;
            while (!thread.isInterrupted()) {
                if (mustLook) {
                    identity.look();
                }
                mark.exchange();
                Optional<InboxIdentity.Sighting> sighting = identity.lastSighting();
                long pauseMs = sighting.map(this::call).orElse(PAUSE_MS);
                mustLook = sighting.isEmpty() || (pauseMs == 0 && reply.getIdentifyAgain());
                firstTry.countDown();
                Thread.sleep(ThreadLocalRandom.current().nextLong(pauseMs / 2, pauseMs + 1));
            }
        } catch (InterruptedException stopped) {
            // The listener has stopped.
        }
    }

    /** Returns the pause before the next call. */
    private long call(InboxIdentity.Sighting sighting) {
        int waitMs = reply.getToken().isEmpty() ? 0 : WAIT_MS;
        var request = ClaimGroupRequest.newBuilder()
                .setTopic(options.topic())
                .setConsumerGroup(options.group())
                .setDatabase(sighting.database())
                .setIsFresh(sighting.look() > looksBeforeToken)
                .setToken(reply.getToken())
                .setFilterMark(mark.value())
                .setTags(options.tags())
                .setWaitMs(waitMs);
        var call = broker.start(BrokerGrpc.getClaimGroupMethod(), request.build(), waitMs);
        try {
            take(Broker.await(call));
            caughtUp.countDown();
            return 0;
        } catch (TallyException error) {
            if (error.isRetryable()) {
                return PAUSE_MS;
            }
            caughtUp.countDown();
            return LONG_PAUSE_MS;
        } finally {
            call.cancel(true);
        }
    }

    private synchronized void take(ClaimGroupReply next) {
        if (!next.getToken().equals(reply.getToken())) {
            looksBeforeToken = identity.looksBegun();
        }
        if (!next.getProblem().isEmpty() && !next.getProblem().equals(reply.getProblem())) {
            Problems.LOG.log(Level.ERROR, next.getProblem());
        }
        mark.learn(next.getFilterMark());
        obey.accept(next.getMustWait());
        reply = next;
        notifyAll();
    }
}
