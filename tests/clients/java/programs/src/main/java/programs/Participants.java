package programs;

import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.util.TestPropertyValues;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.util.Assert;
import programs.Protocol.Body;
import tallymq.Delivery;
import tallymq.Tally;
import tallymq.spring.TallyListener;

/** The listeners of {@code saga_topics}. An annotation names one topic, so each topic needs a class. */
abstract class Participants {
    private static final List<Class<?>> CLASSES = List.of(First.class, Second.class, Third.class, Fourth.class);

    @Autowired
    Tally tally;

    @Autowired
    SpringService.Handler handler;

    static void register(AnnotationConfigApplicationContext context, List<String> topics) {
        Assert.isTrue(topics.size() <= CLASSES.size(), "add a class for each further topic in saga_topics");
        for (int index = 0; index < topics.size(); index++) {
            TestPropertyValues.of("saga-topic-" + index + "=" + topics.get(index)).applyTo(context);
            context.register(CLASSES.get(index));
        }
    }

    void handle(Body body, Delivery delivery) throws Exception {
        handler.handle(tally, Map.of("label", body.label()), delivery);
    }

    static class First extends Participants {
        @TallyListener(topic = "${saga-topic-0}", sagaParticipant = true)
        void receive(Body body, Delivery delivery) throws Exception {
            handle(body, delivery);
        }
    }

    static class Second extends Participants {
        @TallyListener(topic = "${saga-topic-1}", sagaParticipant = true)
        void receive(Body body, Delivery delivery) throws Exception {
            handle(body, delivery);
        }
    }

    static class Third extends Participants {
        @TallyListener(topic = "${saga-topic-2}", sagaParticipant = true)
        void receive(Body body, Delivery delivery) throws Exception {
            handle(body, delivery);
        }
    }

    static class Fourth extends Participants {
        @TallyListener(topic = "${saga-topic-3}", sagaParticipant = true)
        void receive(Body body, Delivery delivery) throws Exception {
            handle(body, delivery);
        }
    }
}
