import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.atomic.LongAdder;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * A closed loop of transactions: TOPIC THREADS BODY_BYTES ENDPOINT..., with one producer for each endpoint. For every
 * line of input, it prints how many have been committed and how many have failed. It ends with its input.
 *
 * <p>A commit gets no reply in this protocol, so a transaction counts once its message is in the topic.
 *
 * <p>The line "consume" ends the transactions. From then on it counts the messages that push consumers get. The line
 * "pause" holds the transactions back, until the line "resume".
 */
public final class Load {
  /** The producers wait while so many commits are outstanding, so that half messages cannot run ahead. */
  private static final int OUTSTANDING_MAX = 4_096;
  private static final LongAdder SENT = new LongAdder();
  private static final LongAdder FAILED = new LongAdder();
  private static final LongAdder CONSUMED = new LongAdder();
  private static volatile long stored;
  private static volatile boolean consuming;
  private static volatile boolean paused;

  private interface Loop {
    void run() throws Exception;
  }

  public static void main(String[] arguments) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      Runtime.getRuntime().halt(1);
    });
    String topic = arguments[0];
    byte[] body = new byte[Integer.parseInt(arguments[2])];
    new Random().nextBytes(body);
    List<String> endpoints = List.of(arguments).subList(3, arguments.length);
    List<TransactionMQProducer> producers = new ArrayList<>();
    for (String endpoint : endpoints) producers.add(producer(endpoint, "producer-" + producers.size()));
    List<MessageQueue> queues = queues(producers.getFirst(), topic);
    for (int number = 0; number < Integer.parseInt(arguments[1]); number++) {
      TransactionMQProducer producer = producers.get(number % producers.size());
      start(() -> {
        while (!consuming) send(producer, new Message(topic, body));
      });
    }
    start(() -> {
      for (; !consuming; Thread.sleep(100)) {
        if (!paused) stored = end(producers.getFirst(), queues);
      }
    });
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      String request = input.nextLine();
      if (request.equals("pause") || request.equals("resume")) paused = request.equals("pause");
      if (request.equals("consume")) {
        consuming = true;
        for (String endpoint : endpoints) start(() -> consume(endpoint, topic, stored));
      }
      System.out.println("counts " + (consuming ? CONSUMED.sum() : end(producers.getFirst(), queues)) + " " + FAILED.sum());
    }
    Runtime.getRuntime().halt(0);
  }

  private static void start(Loop loop) {
    new Thread(() -> {
      try {
        loop.run();
      } catch (Exception error) {
        throw new IllegalStateException(error);
      }
    }).start();
  }

  private static TransactionMQProducer producer(String endpoint, String name) throws Exception {
    var producer = new TransactionMQProducer("load");
    producer.setNamesrvAddr(endpoint);
    producer.setInstanceName(name);
    producer.setSendMsgTimeout(20_000);
    producer.setMqClientApiTimeout(20_000);
    producer.setTransactionListener(new TransactionListener() {
      public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        return LocalTransactionState.COMMIT_MESSAGE;
      }

      public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return LocalTransactionState.COMMIT_MESSAGE;
      }
    });
    producer.start();
    return producer;
  }

  /** RocketMQ's name server learns of a new topic a moment after it is created. */
  static List<MessageQueue> queues(DefaultMQProducer producer, String topic) throws Exception {
    for (int attempt = 1; ; attempt++, Thread.sleep(1_000)) {
      try {
        return producer.fetchPublishMessageQueues(topic);
      } catch (MQClientException error) {
        if (attempt == 60) throw error;
      }
    }
  }

  private static void send(TransactionMQProducer producer, Message message) throws InterruptedException {
    while (paused || !consuming && SENT.sum() - stored > OUTSTANDING_MAX) Thread.sleep(50);
    try {
      // The client rolls back if the broker has not flushed or replicated the half message in time.
      var state = producer.sendMessageInTransaction(message, null).getLocalTransactionState();
      (state == LocalTransactionState.COMMIT_MESSAGE ? SENT : FAILED).increment();
    } catch (Exception error) {
      if (FAILED.sum() == 0) System.err.println("first failure: " + error);
      FAILED.increment();
    }
  }

  @SuppressWarnings("deprecation")
  private static long end(TransactionMQProducer producer, List<MessageQueue> queues) throws Exception {
    long sum = 0;
    for (MessageQueue queue : queues) sum += producer.maxOffset(queue);
    return sum;
  }

  /** Reads the topic again and again, each time with a new group. The next starts when one has nearly finished. */
  private static void consume(String endpoint, String topic, long backlog) throws Exception {
    for (int round = 0; ; round++) {
      var seen = new LongAdder();
      var consumer = new DefaultMQPushConsumer("readers-" + Thread.currentThread().threadId() + "-" + round);
      consumer.setNamesrvAddr(endpoint);
      consumer.setInstanceName(consumer.getConsumerGroup());
      consumer.setMqClientApiTimeout(20_000);
      consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
      consumer.subscribe(topic, "*");
      consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
        seen.add(messages.size());
        CONSUMED.add(messages.size());
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
      });
      consumer.start();
      while (seen.sum() < backlog * 0.95) Thread.sleep(20);
      start(consumer::shutdown);
    }
  }
}
