package tallymq.internal.receiving;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.common.hash.Hashing;
import com.google.common.primitives.Longs;
import com.google.protobuf.ByteString;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.IntStream;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.tables.InboxRows;
import tallymq.v1.AdminGrpc;
import tallymq.v1.BrowseDeadLettersRequest;
import tallymq.v1.DeadLetter;
import tallymq.v1.GetTopicRequest;
import tallymq.v1.ScanGroupReply;
import tallymq.v1.ScanGroupRequest;
import tallymq.v1.ScannedMessage;

/**
 * Asks the broker which inbox rows may go. The horizon lies {@code keep} before both clocks, and before the topic's
 * first unfinished or dead message. That message may be a second copy, whose row was written earlier on any queue.
 */
final class PruningPlan {
    private static final int KEPT_MAX = 100_000;
    /** The highest unsigned offset, at which a scan returns only the queue's state. */
    private static final long END = -1;

    private final Broker broker;
    private final Listener.Options options;
    private final Map<Long, Offsets> recentByQueue = new TreeMap<>();
    private final Set<String> keptIds = new HashSet<>();
    private final Set<InboxRows.Place> keptPlaces = new HashSet<>();
    private final long horizonMs;

    /** A queue's offsets from the horizon on. A row beyond the end is from an earlier topic, site or epoch. */
    record Offsets(long first, long end) {}

    PruningPlan(Broker broker, Listener.Options options, long databaseTimeMs, Duration keep) {
        this.broker = broker;
        this.options = options;
        // A message goes from unfinished to dead to redriven, or by a reset back, so they are read in this order.
        List<ScanGroupReply> queues = queueStates();
        long deadMs = keepDeadLetters(queues);
        long finishedMs = Longs.min(databaseTimeMs, finishedUntilMs(queues), finishedUntilMs(queueStates()));
        if (deadMs < finishedMs - keep.toMillis()) {
            Problems.LOG.log(Level.WARNING, "Dead letters hold back the pruning of " + options.name());
        }
        horizonMs = Math.max(1, Math.min(finishedMs, deadMs) - keep.toMillis());
        for (int queue = 0; queue < queues.size(); queue++) {
            long watermark = queues.get(queue).getFloorOffset();
            ScanGroupReply now = scan(queue, 0, horizonMs);
            recentByQueue.put((long) queue, new Offsets(Math.min(now.getStartOffset(), watermark), now.getEndOffset()));
            keepRedriven(queue, watermark, now.getRedrivenUntilOffset());
        }
    }

    long horizonMs() {
        return horizonMs;
    }

    Map<Long, Offsets> recentByQueue() {
        return recentByQueue;
    }

    /** Returns whether a row from before the horizon must stay. */
    boolean keeps(String id, InboxRows.Place place) {
        Offsets recent = recentByQueue.get(place.queue());
        boolean isRecent = recent != null && recent.first() <= place.offset() && place.offset() < recent.end();
        return isRecent || keptIds.contains(id) || keptPlaces.contains(place);
    }

    private List<ScanGroupReply> queueStates() {
        var request = GetTopicRequest.newBuilder().setName(options.topic()).build();
        int count =
                broker.call(AdminGrpc.getGetTopicMethod(), request).getTopic().getQueueShardsCount();
        return IntStream.range(0, count).mapToObj(queue -> scan(queue, END, 0)).toList();
    }

    private static long finishedUntilMs(List<ScanGroupReply> queues) {
        return queues.stream()
                .mapToLong(queue -> Math.min(queue.getFloorTimeMs(), queue.getTimeMs()))
                .min()
                .orElseThrow();
    }

    /** Keeps the rows of dead letters, and returns the time of the oldest one that a reset could deliver again. */
    private long keepDeadLetters(List<ScanGroupReply> queues) {
        var request = BrowseDeadLettersRequest.newBuilder()
                .setGroup(options.group())
                .setTopic(options.topic())
                .setLimit(1000)
                .setUnchecked(true);
        var firstByQueue = new HashMap<Integer, Long>();
        do {
            var page = broker.call(AdminGrpc.getBrowseDeadLettersMethod(), request.build());
            for (DeadLetter dead : page.getDeadLettersList()) {
                int queue = dead.getQueue();
                keep(dead.getMessageId(), 0);
                keptPlaces.add(new InboxRows.Place(queue, dead.getOffset())); // A replay's row has another id.
                boolean isRetained = queue >= queues.size()
                        || dead.getOffset() >= queues.get(queue).getFirstOffset();
                if (isRetained && !dead.getReason().startsWith("inbox pruned")) {
                    firstByQueue.merge(queue, dead.getOffset(), Math::min);
                }
            }
            request.setAfter(page.getNext());
        } while (!request.getAfter().isEmpty());
        return firstByQueue.entrySet().stream()
                .flatMap(first -> scan(first.getKey(), first.getValue(), 0).getMessagesList().stream())
                .mapToLong(ScannedMessage::getVisibleTimeMs)
                .min()
                .orElse(Long.MAX_VALUE);
    }

    private void keepRedriven(int queue, long offset, long until) {
        while (offset < until) {
            ScanGroupReply page = scan(queue, offset, 0);
            for (ScannedMessage message : page.getMessagesList()) {
                if (message.getRedriven()) {
                    keep(message.getMessageId(), message.getReplayEpoch());
                }
            }
            offset = page.getNextOffset();
            until = Math.min(until, page.getStopOffset());
        }
    }

    private void keep(ByteString messageId, long replayEpoch) {
        String id = HexFormat.of().formatHex(messageId.toByteArray());
        if (replayEpoch != 0) {
            id = Hashing.sha256()
                    .hashString(id + ":" + replayEpoch, UTF_8)
                    .toString()
                    .substring(0, id.length());
        }
        keptIds.add(id);
        if (keptIds.size() > KEPT_MAX) {
            throw new TallyException("The group has more than " + KEPT_MAX + " dead letters or redriven messages.");
        }
    }

    private ScanGroupReply scan(int queue, long offset, long sinceMs) {
        var request = ScanGroupRequest.newBuilder()
                .setGroup(options.group())
                .setTopic(options.topic())
                .setQueue(queue)
                .setOffset(offset)
                .setSinceTimeMs(sinceMs);
        return broker.call(AdminGrpc.getScanGroupMethod(), request.build());
    }
}
