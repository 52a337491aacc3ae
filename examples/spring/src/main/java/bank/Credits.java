package bank;

import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQPushConsumerLifecycleListener;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.DataAccessResourceFailureException;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Component;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionTemplate;

/** Credits each transfer once, however often it is delivered. After an exception, it is delivered again. */
@Component
@RocketMQMessageListener(topic = Bank.TOPIC, consumerGroup = "bank-b")
class Credits implements RocketMQListener<Transfer>, RocketMQPushConsumerLifecycleListener {
  private static final Logger LOG = LoggerFactory.getLogger(Credits.class);
  private static final int FREE_LOSSES_MAX = 4;

  private final JdbcTemplate db;
  private final TransactionTemplate transactions;

  Credits(JdbcTemplate db, TransactionTemplate transactions) {
    this.db = db;
    this.transactions = transactions;
  }

  @Override
  public void prepareStart(DefaultMQPushConsumer consumer) {
    Bank.failOverQuickly(consumer);
    // By default, the client fails a message whose listener has waited for 15 minutes.
    consumer.setConsumeTimeout(TimeUnit.DAYS.toMinutes(7));
  }

  /** RocketMQ's client cannot give a message back without using a retry, so the listener waits out an outage. */
  @Override
  public void onMessage(Transfer transfer) {
    int losses = 0;
    while (true) {
      try {
        if (transactions.execute(status -> credit(transfer))) {
          LOG.info("credited {}", transfer.id());
        }
        return;
      } catch (CannotCreateTransactionException error) {
        pause(transfer, error);
      } catch (DataAccessResourceFailureException | TransactionSystemException error) {
        // A lost connection is usually not the message's fault, unless that message loses one after another.
        if (++losses > FREE_LOSSES_MAX) {
          throw error;
        }
        pause(transfer, error);
      }
    }
  }

  private static void pause(Transfer transfer, RuntimeException cause) {
    LOG.warn("{} waits for the database: {}", transfer.id(), cause.getMessage());
    try {
      TimeUnit.SECONDS.sleep(1);
    } catch (InterruptedException error) {
      Thread.currentThread().interrupt();
      throw cause;
    }
  }

  /** Inserts the inbox row, and returns false for a duplicate. */
  private boolean recordIfNew(Transfer transfer) {
    try {
      if (db.update("INSERT INTO credit VALUES (?) ON CONFLICT DO NOTHING", transfer.id()) == 1) {
        return true;
      }
      // Only after a write does COMMIT wait for a synchronous replica.
      db.update("UPDATE credit SET id = id WHERE id = ?", transfer.id());
      return false;
    } catch (DataIntegrityViolationException error) {
      throw error; // The transfer has no valid id.
    } catch (DataAccessException error) {
      throw new CannotCreateTransactionException("the inbox cannot be written: " + error.getMessage(), error);
    }
  }

  private boolean credit(Transfer transfer) {
    if (!recordIfNew(transfer)) {
      return false;
    }
    if (db.update("UPDATE account SET balance = balance + ? WHERE id = ?", transfer.amount(), transfer.to()) == 0) {
      throw new IllegalArgumentException("there is no account " + transfer.to());
    }
    return true;
  }
}
