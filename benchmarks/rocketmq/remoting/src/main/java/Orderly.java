import java.nio.ByteBuffer;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Scanner;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * The orderly consumer of benchmarks/keys: NAME_SERVER TOPIC JDBC_URL WORKERS. It credits each message in a transaction
 * with an inbox row. Each line of input has the keys of a backlog, which is stored while the handlers wait.
 */
public final class Orderly {
  private static final int SENT_AT_ONCE = 500;
  private static final Queue<Connection> POOL = new ConcurrentLinkedQueue<>();
  /** Held while a backlog is stored. The consumer's own suspend() would resume each queue at another time. */
  private static final Object STORING = new Object();
  private static long nextId;

  public static void main(String[] arguments) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
    String topic = arguments[1];
    int workers = Integer.parseInt(arguments[3]);
    while (POOL.size() < workers) {
      Connection db = DriverManager.getConnection(arguments[2]);
      db.setAutoCommit(false);
      POOL.add(db);
    }
    var producer = new DefaultMQProducer("backlog");
    producer.setNamesrvAddr(arguments[0]);
    producer.setSendMsgTimeout(20_000);
    producer.start();
    List<MessageQueue> queues = Load.queues(producer, topic);
    consume(arguments[0], topic, workers);
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      synchronized (STORING) {
        store(producer, queues, input.nextLine().split(" "));
      }
      System.out.println("stored");
    }
    Runtime.getRuntime().halt(0);
  }

  private static void store(DefaultMQProducer producer, List<MessageQueue> queues, String[] keys) throws Exception {
    Map<MessageQueue, List<Message>> backlog = new HashMap<>();
    for (String key : keys) {
      int account = Integer.parseInt(key);
      MessageQueue queue = queues.get(account % queues.size());
      byte[] body = ByteBuffer.allocate(Long.BYTES + Integer.BYTES).putLong(nextId++).putInt(account).array();
      List<Message> batch = backlog.computeIfAbsent(queue, _ -> new ArrayList<>());
      batch.add(new Message(queue.getTopic(), body));
      if (batch.size() == SENT_AT_ONCE) producer.send(backlog.remove(queue), queue);
    }
    for (var rest : backlog.entrySet()) producer.send(rest.getValue(), rest.getKey());
  }

  private static void consume(String nameServer, String topic, int workers) throws Exception {
    var consumer = new DefaultMQPushConsumer("orderly");
    consumer.setNamesrvAddr(nameServer);
    consumer.setConsumeThreadMin(workers);
    consumer.setConsumeThreadMax(workers);
    consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
    consumer.subscribe(topic, "*");
    consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
      Connection db;
      synchronized (STORING) {
        db = POOL.remove();
      }
      messages.forEach(message -> credit(db, ByteBuffer.wrap(message.getBody())));
      POOL.add(db);
      return ConsumeOrderlyStatus.SUCCESS;
    });
    consumer.start();
  }

  private static void credit(Connection db, ByteBuffer body) {
    try (var inbox = db.prepareStatement("INSERT INTO inbox VALUES (?) ON CONFLICT DO NOTHING");
        var update = db.prepareStatement("UPDATE account SET balance = balance + 1 WHERE id = ?")) {
      inbox.setLong(1, body.getLong());
      update.setInt(1, body.getInt());
      if (inbox.executeUpdate() == 1) update.executeUpdate();
      db.commit();
    } catch (SQLException error) {
      fail(error);
    }
  }

  private static void fail(Throwable error) {
    error.printStackTrace();
    Runtime.getRuntime().halt(1);
  }
}
