package tallymq.internal.broker;

import tallymq.TallyException;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Settings;
import tallymq.v1.AdminGrpc;
import tallymq.v1.CreateTopicRequest;
import tallymq.v1.GetTopicReply;
import tallymq.v1.GetTopicRequest;
import tallymq.v1.GroupSettings;
import tallymq.v1.ListTopicsRequest;
import tallymq.v1.TopicOrder;
import tallymq.v1.TopicSettings;
import tallymq.v1.UpdateGroupRequest;

/** Stores in the broker what the application declares. */
public record Declarations(Broker broker) {
    /** Fails unless the broker answers and accepts the client's credentials. */
    public void verifyAccess() {
        broker.call(
                AdminGrpc.getListTopicsMethod(),
                ListTopicsRequest.newBuilder().setLimit(1).build());
    }

    /** Creates a topic if it is missing. Looking first needs no right to create topics. */
    public void topic(Settings.Topic topic) {
        TopicOrder order = topic.orderedByKey() ? TopicOrder.TOPIC_ORDER_KEY : TopicOrder.TOPIC_ORDER_NONE;
        var lookup = GetTopicRequest.newBuilder().setName(topic.name()).build();
        GetTopicReply found;
        try {
            found = broker.call(AdminGrpc.getGetTopicMethod(), lookup);
        } catch (TallyException error) {
            expect("UNKNOWN_TOPIC", error);
            create(topic, order);
            found = broker.call(AdminGrpc.getGetTopicMethod(), lookup);
        }
        if (found.getTopic().getSettings().getOrder() != order) {
            throw new TallyException("The topic " + topic.name() + " exists with another order than the declared one.");
        }
    }

    public void retries(Listener.Options options) {
        Listener.Retries retries = options.retries();
        if (retries.equals(Listener.Retries.UNCHANGED)) {
            return;
        }
        var settings = GroupSettings.newBuilder()
                .setAttemptsMax(retries.maxAttempts())
                .setBackoffMsMin((int) retries.minBackoff().toMillis())
                .setBackoffMsMax((int) retries.maxBackoff().toMillis());
        var request = UpdateGroupRequest.newBuilder()
                .setName(options.group())
                .setTopic(options.topic())
                .setCreate(true)
                .setSettings(settings);
        broker.call(AdminGrpc.getUpdateGroupMethod(), request.build());
    }

    private void create(Settings.Topic topic, TopicOrder order) {
        var settings = TopicSettings.newBuilder()
                .setOrder(order)
                .setRetentionMs(topic.retention().toMillis());
        var request = CreateTopicRequest.newBuilder()
                .setName(topic.name())
                .setQueueCount(topic.queues())
                .setSettings(settings);
        try {
            broker.call(AdminGrpc.getCreateTopicMethod(), request.build());
        } catch (TallyException error) {
            expect("TOPIC_EXISTS", error);
        }
    }

    private static void expect(String name, TallyException error) {
        if (!error.errorName().equals(name)) {
            throw error;
        }
    }
}
