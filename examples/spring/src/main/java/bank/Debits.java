package bank;

import org.apache.rocketmq.spring.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.apache.rocketmq.spring.support.RocketMQHeaders;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.messaging.Message;
import org.springframework.transaction.support.TransactionTemplate;

/** Runs the sender's local transaction, and answers checks from the row that it writes. */
@RocketMQTransactionListener
class Debits implements RocketMQLocalTransactionListener {
  private static final Logger LOG = LoggerFactory.getLogger(Debits.class);

  private final JdbcTemplate db;
  private final TransactionTemplate transactions;

  Debits(JdbcTemplate db, TransactionTemplate transactions) {
    this.db = db;
    this.transactions = transactions;
  }

  @Override
  public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object argument) {
    var transfer = (Transfer) argument;
    try {
      transactions.executeWithoutResult(status -> debit(transfer));
      return RocketMQLocalTransactionState.COMMIT;
    } catch (RuntimeException error) {
      LOG.warn("the debit of {} failed: {}", transfer.id(), error.getMessage());
      // A COMMIT whose reply was lost may have succeeded.
      return outcome(transfer.id());
    }
  }

  @Override
  public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
    return outcome((String) message.getHeaders().get(RocketMQHeaders.PREFIX + RocketMQHeaders.KEYS));
  }

  private void debit(Transfer transfer) {
    db.update("INSERT INTO debit VALUES (?, true)", transfer.id());
    if (db.update("UPDATE account SET balance = balance - ? WHERE id = ?", transfer.amount(), transfer.from()) == 0) {
      throw new IllegalArgumentException("there is no account " + transfer.from());
    }
  }

  /** The insert waits for a debit that is running, and makes one fail that has not begun. So the answer is final. */
  private RocketMQLocalTransactionState outcome(String id) {
    try {
      // It rewrites an existing row, because only after a write does COMMIT wait for a synchronous replica.
      String sql = "INSERT INTO debit VALUES (?, false) ON CONFLICT (id) DO UPDATE SET committed = debit.committed";
      boolean committed = db.queryForObject(sql + " RETURNING committed", Boolean.class, id);
      return committed ? RocketMQLocalTransactionState.COMMIT : RocketMQLocalTransactionState.ROLLBACK;
    } catch (RuntimeException error) {
      LOG.warn("the outcome of {} is left to a later check: {}", id, error.getMessage());
      return RocketMQLocalTransactionState.UNKNOWN;
    }
  }
}
