package tallymq.internal.broker;

import java.util.concurrent.CompletableFuture;
import tallymq.TallyException;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Settings;
import tallymq.v1.AdminGrpc;
import tallymq.v1.CreateTopicRequest;
import tallymq.v1.GetGroupRequest;
import tallymq.v1.GetTopicReply;
import tallymq.v1.GetTopicRequest;
import tallymq.v1.Group;
import tallymq.v1.GroupSettings;
import tallymq.v1.GroupTopicSettings;
import tallymq.v1.ListTopicsRequest;
import tallymq.v1.PutGroupRequest;
import tallymq.v1.TopicOrder;
import tallymq.v1.TopicSettings;

/** Stores in the broker what the application declares. */
public record Declarations(Broker broker) {
    /** Fails unless the broker answers and accepts the client's credentials. */
    public void verifyAccess() {
        Broker.await(probe());
    }

    /** Starts a small call that needs no grant, and that a node can only answer if it reaches a leader. */
    public CompletableFuture<?> probe() {
        return broker.start(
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
        var changes = GroupSettings.newBuilder()
                .setAttemptsMax(retries.maxAttempts())
                .setBackoffMsMin((int) retries.minBackoff().toMillis())
                .setBackoffMsMax((int) retries.maxBackoff().toMillis());
        // A merge skips zeros. UpdateGroup would do the same, but only for an administrator.
        var settings = storedSettings(options).mergeFrom(changes.build());
        var request = PutGroupRequest.newBuilder()
                .setName(options.group())
                .setTopic(options.topic())
                .setSettings(settings);
        broker.call(AdminGrpc.getPutGroupMethod(), request.build());
    }

    private GroupSettings.Builder storedSettings(Listener.Options options) {
        var request = GetGroupRequest.newBuilder().setName(options.group()).build();
        Group group;
        try {
            group = broker.call(AdminGrpc.getGetGroupMethod(), request).getGroup();
        } catch (TallyException error) {
            expect("UNKNOWN_GROUP", error);
            return GroupSettings.newBuilder();
        }
        GroupSettings defaults = group.hasDefaultSettings() ? group.getDefaultSettings() : group.getSettings();
        GroupSettings.Builder stored = group.getTopicSettingsList().stream()
                .filter(each -> each.getTopic().equals(options.topic()))
                .map(GroupTopicSettings::getSettings)
                .findFirst()
                .orElse(defaults)
                .toBuilder();
        // Without a lease of its own, the topic goes on following the group's.
        return stored.getLeaseMs() == defaults.getLeaseMs() ? stored.clearLeaseMs() : stored;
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
