package bank;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.grpc.ManagedChannel;
import io.grpc.StatusException;
import io.grpc.StatusRuntimeException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.TimeoutException;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.ChecksRequest;
import tallymq.v1.TransactionCheck;

record Checker(ManagedChannel channel, Database database, Sender sender) {
  private static final String LIMIT_WAIT = """
      SET LOCAL lock_timeout = '1s'""";
  private static final String INSERT_FENCE = """
      INSERT INTO tallymq_txn (txn_id, state, created_ms)
      VALUES (?, 2, EXTRACT(EPOCH FROM clock_timestamp()) * 1000) ON CONFLICT DO NOTHING""";
  private static final String SELECT_STATE = """
      SELECT state FROM tallymq_txn WHERE txn_id = ? FOR UPDATE""";
  private static final String REWRITE_ROW = """
      UPDATE tallymq_txn SET state = state WHERE txn_id = ?""";
  private static final int COMMITTED = 1;
  private static final int FENCED = 2;
  private static final int HEARTBEAT_MS = Integer.parseInt(System.getenv().getOrDefault("HEARTBEAT_MS", "10000"));

  /** Decides the group's transactions in doubt until the stream breaks. It suits any application. */
  void answerChecks() throws StatusException, InterruptedException {
    var request = ChecksRequest.newBuilder().setProducerGroup(Bank.PRODUCER_GROUP).setHeartbeatMs(HEARTBEAT_MS);
    var checks = BrokerGrpc.newBlockingV2Stub(channel).checks(request.build());
    try {
      TransactionCheck check;
      while ((check = checks.read(3L * HEARTBEAT_MS, MILLISECONDS)) != null) {
        if (!check.getHeartbeat()) {
          tryToAnswer(check);
        }
      }
    } catch (TimeoutException error) {
      System.err.println("the Checks stream is silent");
      channel.enterIdle(); // Otherwise the next stream would use the same dead connection.
    } finally {
      checks.cancel("the checker has stopped reading", null);
    }
  }

  private void tryToAnswer(TransactionCheck check) {
    try {
      answer(check);
    } catch (SQLException | StatusRuntimeException error) {
      System.err.println("undecided " + check.getId() + ": " + error); // The broker will ask again.
    }
  }

  private void answer(TransactionCheck check) throws SQLException {
    int state;
    try (Connection db = database.begin()) {
      Database.update(db, LIMIT_WAIT);
      Database.update(db, INSERT_FENCE, check.getId());
      state = Database.queryInt(db, SELECT_STATE, check.getId());
      Database.update(db, REWRITE_ROW, check.getId()); // Only after a write does COMMIT wait for a synchronous replica.
      db.commit();
    }
    if (state == COMMITTED) {
      System.out.println("commit " + check.getId());
      sender.commit(check.getTransactionId(), check.getId());
    } else if (state == FENCED) {
      System.out.println("rollback " + check.getId());
      sender.rollback(check.getTransactionId());
    }
  }
}
