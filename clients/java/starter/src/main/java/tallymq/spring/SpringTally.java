package tallymq.spring;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.SingletonBeanRegistry;
import tallymq.Message;
import tallymq.Tally;

/**
 * The {@link Tally} bean. It finds the runtime late, so that an entity listener can depend on it without a cycle. It is
 * not final, so that an application's aspects can proxy it.
 */
class SpringTally implements Tally {
    private final ObjectProvider<TallyRuntime> provider;
    private final SingletonBeanRegistry singletons;
    private volatile @Nullable TallyRuntime found;

    SpringTally(ObjectProvider<TallyRuntime> provider, SingletonBeanRegistry singletons) {
        this.provider = provider;
        this.singletons = singletons;
    }

    @Override
    public void publish(Message message) {
        runtime().publish(() -> List.of(message));
    }

    @Override
    public void publish(String topic, String key, Object payload) {
        runtime().publish(() -> List.of(Message.of(topic, payload).withKey(key)));
    }

    @Override
    public void publishAll(Collection<Message> messages) {
        runtime().publish(() -> List.copyOf(messages));
    }

    @Override
    public void sendWithoutTransaction(Message message) {
        runtime().send(message);
    }

    @Override
    public boolean flush(Duration timeout) {
        // Before the runtime exists nothing has been published, and creating it would open connections.
        boolean exists = found != null || singletons.containsSingleton("tallyRuntime");
        return !exists || runtime().flush(timeout);
    }

    private TallyRuntime runtime() {
        TallyRuntime runtime = found;
        if (runtime == null) {
            runtime = provider.getObject();
            found = runtime;
        }
        return runtime;
    }
}
