package bank;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.StatusRuntimeException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import tallymq.v1.AckRequest;
import tallymq.v1.BrokerGrpc.BrokerBlockingStub;
import tallymq.v1.ExtendLeaseRequest;
import tallymq.v1.NackRequest;
import tallymq.v1.ReceiveRequest;
import tallymq.v1.ReceivedMessage;
import tallymq.v1.ReleaseLeaseRequest;

/** Follows docs/guides/other-languages.md. It suits any application that handles one message at a time. */
record Inbox(BrokerBlockingStub broker, Database database, String topic, String group, Handler handler) {
  private static final String INSERT_INBOX = """
      INSERT INTO tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, created_ms)
      VALUES (?, ?, ?, ?, ?, EXTRACT(EPOCH FROM clock_timestamp()) * 1000) ON CONFLICT DO NOTHING""";
  private static final String LOCK_KEY = """
      INSERT INTO tallymq_turn (consumer_group, topic, turn, queue, token, changed_ms)
      VALUES (?, ?, ?, ?, ?, EXTRACT(EPOCH FROM clock_timestamp()) * 1000)
      ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET token = excluded.token, changed_ms = excluded.changed_ms
      WHERE excluded.token > tallymq_turn.token""";
  private static final String SELECT_NEWER = """
      SELECT 1 FROM tallymq_turn
      WHERE consumer_group = ? AND topic = ? AND turn IN (?, 'queue ' || CAST(? AS integer)) AND token > ?""";
  private static final String RENEW_INBOX = """
      UPDATE tallymq_inbox SET created_ms = GREATEST(created_ms, ?)
      WHERE consumer_group = ? AND message_id IN (?, ?)""";
  private static final String SELECT_HORIZON = """
      SELECT CASE WHEN row_security_active('tallymq_pruned') THEN 'hidden'
      WHEN COUNT(*) > 0 THEN 'pruned' ELSE 'kept' END
      FROM tallymq_pruned WHERE consumer_group = ? AND topic = ? AND queue = ? AND before_ms > ?""";

  private static final int LEASE_MS = Integer.parseInt(System.getenv().getOrDefault("LEASE_MS", "30000"));
  private static final String PRUNED = "inbox pruned"; // A redrive recognizes this reason.
  private static final ScheduledExecutorService TIMER = Executors.newSingleThreadScheduledExecutor();
  private static final int FREE_LOSSES_MAX = 4;
  private static final int TRACKED_MESSAGES_MAX = 10_000;
  /** By message id: the database connections that broke under its handler. */
  private static final Map<String, Integer> LOSSES = new HashMap<>();

  /** A failure that uses an attempt. Any other exception is not the message's fault. */
  private static final class Failed extends Exception {
    Failed(String reason) {
      super(reason);
    }
  }

  interface Handler {
    void handle(Connection db, ReceivedMessage message) throws SQLException;
  }

  /**
   * Waits for a message and applies it, unless the group has done so before. If it throws, pause before the next call:
   * a message that was given back is due again at once.
   */
  void receive() throws SQLException {
    var request = ReceiveRequest.newBuilder().setTopic(topic).setConsumerGroup(group).setLeaseMs(LEASE_MS);
    request.setWaitMs(20_000).setRefundExpired(true).setDecompress(true);
    for (ReceivedMessage message : call().receive(request.build()).getMessagesList()) {
      var renewal = TIMER.scheduleAtFixedRate(() -> extend(message), LEASE_MS / 3, LEASE_MS / 3, MILLISECONDS);
      try {
        System.out.println((apply(message) ? "applied " : "duplicate ") + message.getId());
      } catch (Failed failure) {
        fail(message, failure.getMessage());
        continue;
      } catch (SQLException | RuntimeException error) {
        System.out.println("waiting " + message.getId() + " " + error.getMessage());
        call().release(ReleaseLeaseRequest.newBuilder().addReceipts(message.getReceipt()).build());
        throw error;
      } finally {
        renewal.cancel(false);
      }
      call().ack(AckRequest.newBuilder().addReceipts(message.getReceipt()).build());
    }
  }

  private boolean apply(ReceivedMessage message) throws SQLException, Failed {
    try (Connection db = database.begin()) {
      if (!claim(db, message)) {
        db.commit();
        return false;
      }
      admit(db, message);
      if (!message.getCompression().isEmpty()) {
        throw new Failed("the compressed body is damaged or too large");
      }
      try {
        handler.handle(db, message);
        Database.queryInt(db, "SELECT 1"); // After an error that the handler caught, COMMIT would roll back silently.
        db.commit();
      } catch (SQLException | RuntimeException error) {
        if (db.isValid(Bank.CALL_TIMEOUT_S) || keepsLosingConnections(message)) {
          throw new Failed(error.getMessage() == null ? error.toString() : error.getMessage());
        }
        throw error;
      }
      return true;
    }
  }

  /** Counts a lost connection. That is usually not the message's fault, unless it loses one after another. */
  private static boolean keepsLosingConnections(ReceivedMessage message) {
    if (LOSSES.size() > TRACKED_MESSAGES_MAX) {
      LOSSES.clear();
    }
    return LOSSES.merge(message.getId(), 1, Integer::sum) > FREE_LOSSES_MAX;
  }

  /** Inserts the inbox rows, and returns false for a duplicate. */
  private boolean claim(Connection db, ReceivedMessage message) throws SQLException {
    boolean isNew = true;
    for (String id : List.of(message.getInboxId(), message.getOutboxId())) {
      Object[] row = {group, id, message.getTopic(), message.getQueue(), message.getOffset()};
      isNew &= id.isEmpty() || Database.update(db, INSERT_INBOX, row) == 1;
    }
    if (!isNew) {
      // Only after a write does COMMIT wait for a synchronous replica.
      Database.update(db, RENEW_INBOX, timeOf(message), group, message.getInboxId(), message.getOutboxId());
    }
    return isNew;
  }

  /** Locks the key, and throws if the delivery is stale or its inbox row may have been pruned. */
  private void admit(Connection db, ReceivedMessage message) throws SQLException, Failed {
    if (message.getFencingToken() != 0) {
      Database.update(db, LOCK_KEY, keyOf(message));
      if (Database.queryInt(db, SELECT_NEWER, keyOf(message)) != 0) {
        throw new Failed("stale delivery: a later one of this key came first");
      }
    }
    String horizon =
        Database.queryText(db, SELECT_HORIZON, group, message.getTopic(), message.getQueue(), firstTimeOf(message));
    if (horizon.equals("pruned")) {
      throw new Failed(PRUNED);
    } else if (!horizon.equals("kept")) {
      throw new SQLException("row-level security may hide the horizon");
    }
  }

  private void fail(ReceivedMessage message, String reason) throws SQLException {
    System.out.println("failed " + message.getId() + " " + reason);
    try {
      if (message.getFencingToken() != 0) {
        database.updateAlone(LOCK_KEY, keyOf(message)); // A failed attempt fences earlier ones too.
      }
    } finally {
      var nack = NackRequest.newBuilder().addReceipts(message.getReceipt()).setReason(reason);
      call().nack(nack.setDeadLetter(reason.equals(PRUNED)).build());
    }
  }

  private void extend(ReceivedMessage message) {
    var request = ExtendLeaseRequest.newBuilder().addReceipts(message.getReceipt()).setLeaseMs(LEASE_MS);
    try {
      broker.withDeadlineAfter(LEASE_MS / 3, MILLISECONDS).extend(request.build());
    } catch (StatusRuntimeException error) {
      System.err.println(error); // The timer would not run a task again that has thrown.
    }
  }

  private Object[] keyOf(ReceivedMessage message) {
    return new Object[] {
      group, message.getTopic(), message.getKeyHash(), message.getQueue(), message.getFencingToken()
    };
  }

  private static long timeOf(ReceivedMessage message) {
    return Math.max(message.getVisibleTimeMs(), message.getReplayEpoch());
  }

  private static long firstTimeOf(ReceivedMessage message) {
    long firstCopyMs = message.getFirstCopyTimeMs();
    return firstCopyMs == 0 ? timeOf(message) : Math.max(firstCopyMs, message.getReplayEpoch());
  }

  private BrokerBlockingStub call() {
    return broker.withDeadlineAfter(Bank.CALL_TIMEOUT_S, SECONDS);
  }
}
