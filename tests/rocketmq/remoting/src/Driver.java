import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.RPCHook;

/** Drives the remoting client of RocketMQ 4.9 or 5. See tests/rocketmq/drivers.py. Clients are named by the test. */
public class Driver {
  /** The program's argument. */
  static class Configuration {
    String endpoints, namespace, key_id, secret;
    boolean tls;
    /** How often clients poll routes, send heartbeats and rebalance. */
    int interval_ms = 1_000;
    int commit_interval_ms = 200;
  }

  /** A command. Each operation reads the fields that it needs. */
  static class Command {
    String operation, name, group, topic, mode = "", body, tag, keys, tags = "*", where, compression = "ZLIB";
    List<String> bodies;
    Map<String, String> properties = Map.of();
    int level, flag, queue, retries = -1;
    long offset, time_ms;
    boolean survivor;
  }

  static final Gson GSON = new Gson();
  static final Map<String, Object> CLIENTS = new HashMap<>();
  static Configuration configuration;
  static int instances;

  public static void main(String[] arguments) throws Exception {
    configuration = GSON.fromJson(arguments[0], Configuration.class);
    System.setProperty("tls.enable", "" + configuration.tls);
    // A client that finds its queue locked or moved tries again at its next rebalancing, by default after 20 s.
    System.setProperty("rocketmq.client.rebalance.waitInterval", "" + configuration.interval_ms);
    System.setProperty("rocketmq.client.rebalance.lockInterval", "" + 2 * configuration.interval_ms);
    var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line; (line = input.readLine()) != null; ) {
      try {
        print("reply", run(GSON.fromJson(line, Command.class)));
      } catch (Exception error) {
        print("error", error + " caused by " + error.getCause());
      }
    }
    System.exit(0);
  }

  static Object run(Command command) throws Exception {
    Object client = CLIENTS.get(command.name);
    switch (command.operation) {
      case "flush" -> {}
      case "producer" -> CLIENTS.put(command.name, producer(command));
      case "push" -> CLIENTS.put(command.name, push(command));
      case "lite" -> CLIENTS.put(command.name, lite(command));
      case "send" -> {
        return send((TransactionMQProducer) client, command);
      }
      case "shutdown" -> {
        for (String name : command.name == null ? List.copyOf(CLIENTS.keySet()) : List.of(command.name)) {
          Object leaving = CLIENTS.remove(name);
          leaving.getClass().getMethod("shutdown").invoke(leaving);
        }
      }
      default -> {
        return pull((DefaultLitePullConsumer) client, command);
      }
    }
    return true;
  }

  static RPCHook hook() {
    var credentials = new SessionCredentials(configuration.key_id, configuration.secret);
    return configuration.key_id.isEmpty() ? null : new AclClientRPCHook(credentials);
  }

  /** Gives each client its own connection, patience for a busy machine, and a quick failover. */
  static void configure(ClientConfig client, Command command) {
    client.setNamesrvAddr(configuration.endpoints);
    client.setInstanceName(command.name + ProcessHandle.current().pid() + "-" + instances++);
    client.setUseTLS(configuration.tls);
    client.setMqClientApiTimeout(30_000);
    client.setPollNameServerInterval(configuration.interval_ms);
    client.setHeartbeatBrokerInterval(configuration.interval_ms);
    client.setPersistConsumerOffsetInterval(configuration.commit_interval_ms);
    if (!configuration.namespace.isEmpty()) {
      client.setNamespace(configuration.namespace);
    }
  }

  /** A local transaction whose body contains "silent" is left to its check. */
  static TransactionMQProducer producer(Command command) throws Exception {
    System.setProperty("rocketmq.message.compressType", command.compression);
    var producer = new TransactionMQProducer(command.group, hook());
    configure(producer, command);
    producer.setSendMsgTimeout(20_000);
    producer.setTransactionListener(
        new TransactionListener() {
          public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return text(message).contains("silent") ? LocalTransactionState.UNKNOW : decision(message);
          }

          public LocalTransactionState checkLocalTransaction(MessageExt message) {
            print("checked", described(message, command));
            return command.survivor ? LocalTransactionState.COMMIT_MESSAGE : decision(message);
          }
        });
    producer.start();
    if (command.topic != null) {
      // A send waits for at most 3 s for its route, which a JVM that is still loading classes can exceed.
      producer.fetchPublishMessageQueues(command.topic);
    }
    return producer;
  }

  static LocalTransactionState decision(Message message) {
    if (text(message).startsWith("commit")) {
      return LocalTransactionState.COMMIT_MESSAGE;
    }
    return text(message).startsWith("rollback") ? LocalTransactionState.ROLLBACK_MESSAGE : LocalTransactionState.UNKNOW;
  }

  static Message message(Command command, String body) {
    var message = new Message(command.topic, command.tag, command.keys, command.flag, body.getBytes(UTF_8), true);
    command.properties.forEach((name, value) -> MessageAccessor.putProperty(message, name, value));
    if (command.level > 0) {
      message.setDelayTimeLevel(command.level);
    }
    return message;
  }

  static Object send(TransactionMQProducer producer, Command command) throws Exception {
    Message message = command.body == null ? null : message(command, command.body);
    SendResult result;
    switch (command.mode) {
      case "oneway" -> {
        producer.sendOneway(message);
        return true;
      }
      case "async" -> {
        var future = new CompletableFuture<SendResult>();
        producer.send(
            message,
            new SendCallback() {
              public void onSuccess(SendResult sent) {
                future.complete(sent);
              }

              public void onException(Throwable error) {
                future.completeExceptionally(error);
              }
            });
        result = future.get();
      }
      case "twice" -> {
        producer.send(message);
        result = producer.send(message);
      }
      case "batch" -> result = producer.send(command.bodies.stream().map(each -> message(command, each)).toList());
      case "select" -> result = producer.send(message, (queues, sent, argument) -> queues.get(command.queue), null);
      case "transaction" -> result = producer.sendMessageInTransaction(message, null);
      default -> result = producer.send(message);
    }
    int queue = result.getMessageQueue().getQueueId();
    return Map.of("id", result.getMsgId(), "queue", queue, "offset", result.getQueueOffset());
  }

  static MessageSelector selector(Command command) {
    return command.where == null ? MessageSelector.byTag(command.tags) : MessageSelector.bySql(command.where);
  }

  /** A listener fails on a body that starts with "fail", and on one with "flaky" at its first delivery. */
  static DefaultMQPushConsumer push(Command command) throws Exception {
    var consumer = new DefaultMQPushConsumer(command.group, hook(), new AllocateMessageQueueAveragely());
    configure(consumer, command);
    consumer.setMaxReconsumeTimes(command.retries);
    consumer.setSuspendCurrentQueueTimeMillis(10);
    if (command.mode.equals("broadcast")) {
      // The class of the model is in another package in each version.
      var model = consumer.getMessageModel();
      consumer.setMessageModel(Enum.valueOf(model.getDeclaringClass(), "BROADCASTING"));
      consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
    }
    consumer.subscribe(command.topic, selector(command));
    if (command.mode.equals("orderly")) {
      consumer.registerMessageListener(
          (MessageListenerOrderly)
              (messages, context) ->
                  handle(messages.getFirst(), command)
                      ? ConsumeOrderlyStatus.SUCCESS
                      : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
    } else {
      consumer.registerMessageListener(
          (MessageListenerConcurrently)
              (messages, context) -> {
                context.setDelayLevelWhenNextConsume(1);
                return handle(messages.getFirst(), command)
                    ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS
                    : ConsumeConcurrentlyStatus.RECONSUME_LATER;
              });
    }
    consumer.start();
    return consumer;
  }

  static boolean handle(MessageExt message, Command command) {
    print("pushed", described(message, command));
    String body = text(message);
    return !body.startsWith("fail") && !(body.startsWith("flaky") && message.getReconsumeTimes() == 0);
  }

  static DefaultLitePullConsumer lite(Command command) throws Exception {
    var consumer = new DefaultLitePullConsumer(command.group, hook());
    configure(consumer, command);
    consumer.setAutoCommit(false);
    if (command.mode.equals("assign")) {
      consumer.start();
      consumer.assign(consumer.fetchMessageQueues(command.topic));
    } else {
      consumer.subscribe(command.topic, selector(command));
      consumer.start();
    }
    return consumer;
  }

  @SuppressWarnings("deprecation")
  static Object pull(DefaultLitePullConsumer consumer, Command command) throws Exception {
    if (command.operation.equals("poll")) {
      return consumer.poll(500).stream().map(each -> described(each, command)).toList();
    }
    if (command.operation.equals("commit")) {
      consumer.commitSync();
      return true;
    }
    var queue = new TreeSet<>(consumer.fetchMessageQueues(command.topic)).stream().toList().get(command.queue);
    if (command.operation.equals("offset_at")) {
      return consumer.offsetForTimestamp(queue, command.time_ms);
    }
    consumer.seek(queue, command.offset);
    return true;
  }

  static Map<String, Object> described(MessageExt message, Command command) {
    var found = new HashMap<String, Object>();
    found.put("client", command.name);
    found.put("topic", message.getTopic());
    found.put("id", message.getMsgId());
    found.put("body", text(message));
    found.put("tag", message.getTags());
    found.put("keys", message.getKeys());
    found.put("flag", message.getFlag());
    found.put("properties", new HashMap<>(message.getProperties()));
    found.put("queue", message.getQueueId());
    found.put("offset", message.getQueueOffset());
    found.put("retries", message.getReconsumeTimes());
    found.put("born_ms", message.getBornTimestamp());
    found.put("stored_ms", message.getStoreTimestamp());
    return found;
  }

  static String text(Message message) {
    return message.getBody() == null ? "" : new String(message.getBody(), UTF_8);
  }

  static synchronized void print(String kind, Object value) {
    System.out.println(GSON.toJson(Map.of(kind, value)));
  }
}
