package bank;

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQPushConsumerLifecycleListener;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Component;
import org.springframework.transaction.support.TransactionTemplate;

/** Credits each transfer once, however often it is delivered. After an exception, it is delivered again. */
@Component
@RocketMQMessageListener(topic = Bank.TOPIC, consumerGroup = "bank-b")
class Credits implements RocketMQListener<Transfer>, RocketMQPushConsumerLifecycleListener {
  private static final Logger LOG = LoggerFactory.getLogger(Credits.class);

  private final JdbcTemplate db;
  private final TransactionTemplate transactions;

  Credits(JdbcTemplate db, TransactionTemplate transactions) {
    this.db = db;
    this.transactions = transactions;
  }

  @Override
  public void prepareStart(DefaultMQPushConsumer consumer) {
    Bank.failOverQuickly(consumer);
  }

  @Override
  public void onMessage(Transfer transfer) {
    if (transactions.execute(status -> credit(transfer))) {
      LOG.info("credited {}", transfer.id());
    }
  }

  private boolean credit(Transfer transfer) {
    if (db.update("INSERT INTO credit VALUES (?) ON CONFLICT DO NOTHING", transfer.id()) == 0) {
      // Only after a write does COMMIT wait for a synchronous replica.
      db.update("UPDATE credit SET id = id WHERE id = ?", transfer.id());
      return false;
    }
    if (db.update("UPDATE account SET balance = balance + ? WHERE id = ?", transfer.amount(), transfer.to()) == 0) {
      throw new IllegalArgumentException("there is no account " + transfer.to());
    }
    return true;
  }
}
