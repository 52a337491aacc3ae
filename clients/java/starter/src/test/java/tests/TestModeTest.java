package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.transaction.support.TransactionTemplate;
import tallymq.Delivery;
import tallymq.Message;
import tallymq.PostponeException;
import tallymq.SagaCommand.Phase;
import tallymq.Tally;
import tallymq.spring.TallyAutoConfiguration;
import tallymq.spring.TallyListener;
import tallymq.spring.TestTally;

/** Testing without a broker, in a whole Boot application on H2 and in a slice. */
class TestModeTest {
    record Order(String item) {}

    @EnableAutoConfiguration(
            excludeName = {
                "org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration",
                "org.springframework.boot.autoconfigure.data.jpa.JpaRepositoriesAutoConfiguration"
            })
    static class Application {}

    static class Shop {
        @Autowired
        Tally tally;

        @TallyListener(topic = "orders")
        void ship(Order order) throws IOException {
            tally.publish("parcels", "k", order);
            if (order.item().isEmpty()) {
                throw new IOException("nothing to ship");
            }
        }
    }

    @Test
    void messagesFollowTheirTransactions() {
        try (var context = new SpringApplicationBuilder(Application.class, Shop.class).run("--tallymq.mode=test")) {
            TestTally tally = context.getBean(TestTally.class);
            Message parcel = Message.of("parcels", new Order("tea")).withKey("k");
            tally.deliver(Message.of("orders", Map.of("item", "tea")));
            assertThatThrownBy(() -> tally.deliver(Message.of("orders", new Order(""))))
                    .hasRootCauseMessage("nothing to ship");
            assertThatThrownBy(() -> tally.publish(parcel)).hasMessageContaining("no open transaction");
            assertThatThrownBy(() -> tally.deliver(parcel)).hasMessageContaining("no listener");
            assertThat(tally.published()).containsExactly(parcel);
            tally.clear();
            context.getBean(TransactionTemplate.class).executeWithoutResult(status -> {
                tally.publish(parcel);
                Object savepoint = status.createSavepoint();
                tally.publish(parcel);
                status.rollbackToSavepoint(savepoint);
                assertThat(tally.published()).hasSize(1);
                status.setRollbackOnly();
            });
            assertThat(tally.published()).isEmpty();
            assertThatThrownBy(() -> context.getBean(TransactionTemplate.class).executeWithoutResult(status -> {
                        tally.publishAll(List.of(parcel, parcel));
                        tally.sendWithoutTransaction(parcel);
                        catchThrowable(() -> tally.publish("parcels", null, "no key"));
                    }))
                    .hasMessageContaining("a publish in it has failed");
            assertThat(tally.published()).containsExactly(parcel);
        }
    }

    static class Stock {
        @TallyListener(topic = "reservations", sagaParticipant = true)
        void reserve(Order order, Delivery delivery) {
            delivery.saga().setResult(List.of(order, delivery.saga().results().size()));
        }

        @TallyListener(topic = "polls")
        void poll(Delivery delivery) {
            if (!delivery.lastAttempt()) {
                throw new PostponeException(Duration.ofMinutes(1));
            }
        }
    }

    @Test
    void aTestDeliversLastAttemptsAndSagaCommands() {
        new ApplicationContextRunner()
                .withUserConfiguration(TestTally.class, Stock.class)
                .run(context -> {
                    TestTally tally = context.getBean(TestTally.class);
                    Message poll = Message.of("polls", "");
                    assertThatThrownBy(() -> tally.deliver(poll)).isInstanceOf(PostponeException.class);
                    tally.deliverLastAttempt(poll);
                    assertThatThrownBy(() -> tally.deliverSagaCommand(poll, Phase.ACTION))
                            .hasMessageContaining("sagaParticipant");

                    Message tea = Message.of("reservations", new Order("tea"));
                    assertThat(tally.deliverSagaCommand(tea, Phase.ACTION, "null"))
                            .isEqualTo("[{\"item\":\"tea\"},1]");
                    Message large = Message.of("reservations", new Order("茶".repeat(200)));
                    assertThatThrownBy(() -> tally.deliverSagaCommand(large, Phase.ACTION))
                            .hasMessageContaining("1215 bytes");
                });
    }

    @Test
    void aWrapperDoesNotTurnAPlainSendIntoAPublish() {
        Tally wrapper = message -> {};
        assertThatThrownBy(() -> wrapper.sendWithoutTransaction(Message.of("orders", "tea")))
                .isInstanceOf(UnsupportedOperationException.class);
    }

    @Test
    void theStarterCanBeTurnedOff() {
        var runner =
                new ApplicationContextRunner().withConfiguration(AutoConfigurations.of(TallyAutoConfiguration.class));
        runner.withPropertyValues("tallymq.enabled=false")
                .run(context -> assertThat(context).hasNotFailed().doesNotHaveBean(Tally.class));
        runner.withPropertyValues("tallymq.enabled=flase")
                .run(context -> assertThat(context).getFailure().hasStackTraceContaining("flase"));
    }

    @Test
    void anImportNeedsNoDatabase() {
        var runner = new ApplicationContextRunner()
                .withUserConfiguration(TestTally.class, Shop.class)
                .withConfiguration(AutoConfigurations.of(TallyAutoConfiguration.class));
        runner.run(context -> {
            context.getBean(TestTally.class).deliver(Message.of("orders", new Order("tea")));
            assertThat(context.getBean(TestTally.class).published()).hasSize(1);
        });
        runner.withClassLoader(new FilteredClassLoader("org.springframework.test"))
                .run(context -> assertThat(context).getFailure().hasStackTraceContaining("only with spring-test"));
    }
}
