import com.google.gson.Gson;
import java.lang.reflect.Method;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.*;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;

/** Prints, as JSON, every getter and property that senders, a checker and consumers see at the name server given. */
public class Observe {
    static final String TOPIC = "observed";
    static final Map<String, Map<String, String>> seen = new ConcurrentSkipListMap<>();
    static final Map<String, MessageExt> consumed = new ConcurrentHashMap<>();

    public static void main(String[] arguments) {
        System.setProperty("rocketmq.namesrv.addr", arguments[0]);
        System.setProperty("com.rocketmq.remoting.client.connect.timeout", "60000");
        try {
            run();
        } catch (Exception error) {
            error.printStackTrace();
        }
        System.out.println(new Gson().toJson(seen));
        Runtime.getRuntime().halt(0);
    }

    static void run() throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer("senders");
        producer.setDefaultTopicQueueNums(1);
        producer.setSendMsgTimeout(60_000);
        producer.setPollNameServerInterval(1_000);
        producer.setHeartbeatBrokerInterval(1_000);
        producer.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message message, Object state) {
                note("executed " + message.getTags(), message);
                return (LocalTransactionState) state;
            }

            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                note("checked " + message.getTags(), message);
                return LocalTransactionState.COMMIT_MESSAGE;
            }
        });
        producer.setMqClientApiTimeout(60_000);
        producer.start();
        note("sent plain", producer.send(message("plain", m -> m.setFlag(7))));
        subscribe("readers", TOPIC, m -> m.getReconsumeTimes() == 0 ? "consumed " : "retried ");
        note("sent batch", producer.send(List.of(message("first", m -> {}), message("second", m -> {}))));
        for (Message each : List.of(
                message("failing", m -> {}),
                message("large", m -> m.setBody(new byte[10_000])),
                message("keys", m -> m.setKeys("k ".repeat(30) + "x".repeat(300))),
                message("level", m -> m.setDelayTimeLevel(1)),
                message("seconds", m -> m.setDelayTimeSec(2)),
                message("timed", m -> m.setDeliverTimeMs(System.currentTimeMillis() + 20_000)))) {
            note("sent " + each.getTags(), producer.send(each));
        }
        note("sent committed",
            producer.sendMessageInTransaction(message("committed", m -> {}), LocalTransactionState.COMMIT_MESSAGE));
        Message unknown = message("unknown", m -> m.putUserProperty("CHECK_IMMUNITY_TIME_IN_SECONDS", "1"));
        note("sent unknown", producer.sendMessageInTransaction(unknown, LocalTransactionState.UNKNOW));
        await("consumed committed", "retried failing");
        DefaultMQProducer forwarder = new DefaultMQProducer("forwarders");
        forwarder.setSendMsgTimeout(60_000);
        forwarder.setMqClientApiTimeout(60_000);
        forwarder.start();
        consumed.get("committed").setTags("forwarded");
        note("sent forwarded", forwarder.send(consumed.get("committed")));
        subscribe("watchers", "%DLQ%readers", m -> "dead ");
        await("dead failing", "consumed unknown", "consumed timed", "consumed forwarded");
    }

    static Message message(String tag, Consumer<Message> change) {
        Message message = new Message(TOPIC, tag, "one two", "body".getBytes());
        message.putUserProperty("region", "north");
        change.accept(message);
        return message;
    }

    static void subscribe(String group, String topic, Function<MessageExt, String> role) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setPollNameServerInterval(1_000);
        consumer.setMaxReconsumeTimes(1);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt message = messages.getFirst();
            boolean fails = topic.equals(TOPIC) && message.getTags().equals("failing");
            consumed.put(message.getTags(), message);
            note(role.apply(message) + message.getTags(), message);
            return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.setMqClientApiTimeout(60_000);
        consumer.start();
    }

    static synchronized void await(String... names) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(2);
        while (!seen.keySet().containsAll(List.of(names))) {
            if (System.nanoTime() > deadline) throw new TimeoutException(String.join(", ", names));
            Observe.class.wait(1_000);
        }
    }

    static synchronized void note(String name, Object subject) {
        Map<String, String> fields = new TreeMap<>();
        for (Method method : subject.getClass().getMethods()) {
            // The host's name would need a DNS query.
            if (method.getParameterCount() > 0 || !method.getName().matches("(get|is)(?!BornHostName).*")) continue;
            try {
                Object value = method.invoke(subject);
                if (value instanceof Map<?, ?> map) map.forEach((key, each) -> fields.put("" + key, "" + each));
                else if (value instanceof byte[] bytes) fields.put(method.getName(), "" + Arrays.hashCode(bytes));
                else if (value != null) fields.put(method.getName(), value.toString());
            } catch (ReflectiveOperationException error) {
                fields.put(method.getName(), String.valueOf(error.getCause()));
            }
        }
        seen.putIfAbsent(name, fields);
        Observe.class.notifyAll();
    }
}
