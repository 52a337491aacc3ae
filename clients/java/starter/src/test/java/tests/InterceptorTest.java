package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.core.annotation.Order;
import tallymq.ListenerInterceptor;
import tallymq.Message;
import tallymq.RejectException;
import tallymq.spring.TallyListener;
import tallymq.spring.TestTally;

/** What interceptors can and cannot do to an attempt. The test mode has the same rules as a real listener. */
class InterceptorTest {
    private final List<String> calls = new ArrayList<>();

    class Receiving {
        @TallyListener(topic = "orders")
        void receive(String how) {
            calls.add(how);
            if (how.equals("reject")) {
                throw new RejectException("rejected");
            }
            if (how.equals("flaky") && calls.size() == 1) {
                throw new IllegalStateException("busy");
            }
        }
    }

    class Ordered {
        @Bean
        @Order(2)
        ListenerInterceptor inner() {
            return noting("inner");
        }

        @Bean
        @Order(1)
        ListenerInterceptor outer() {
            return noting("outer");
        }
    }

    @Test
    void theFirstIsTheOutermost() {
        assertThat(deliver("A", application().withBean(Ordered.class, Ordered::new)))
                .isNull();
        assertThat(calls).containsExactly("outer", "inner", "A", "inner", "outer");
    }

    @Test
    void aMessageCannotBeSkipped() {
        assertThat(deliver("A", (delivery, invocation) -> {})).hasMessageContaining("without calling proceed");
    }

    @Test
    void aFailureCannotBeHidden() {
        assertThat(deliver("flaky", (delivery, invocation) -> catchThrowable(invocation::proceed)))
                .hasMessage("busy");
    }

    @Test
    void aFailureCanBeReplaced() {
        ListenerInterceptor rejecting = (delivery, invocation) -> {
            throw new RejectException("given up", catchThrowable(invocation::proceed));
        };
        assertThat(deliver("flaky", rejecting)).isInstanceOf(RejectException.class);
    }

    @Test
    void aFailureAfterTheCommitChangesNothing() {
        ListenerInterceptor unlocking = (delivery, invocation) -> {
            invocation.proceed();
            throw new IllegalStateException("the lock has expired");
        };
        assertThat(deliver("A", unlocking)).isNull();
    }

    @Test
    void aRepeatEndsWithASuccessOrARejection() {
        ListenerInterceptor thrice = (delivery, invocation) -> {
            catchThrowable(invocation::proceed);
            catchThrowable(invocation::proceed);
            invocation.proceed();
        };
        assertThat(deliver("flaky", thrice)).isNull();
        assertThat(deliver("reject", thrice)).hasMessage("rejected");
        assertThat(calls).containsExactly("flaky", "flaky", "reject");
    }

    private ListenerInterceptor noting(String name) {
        return (delivery, invocation) -> {
            calls.add(name);
            invocation.proceed();
            calls.add(name);
        };
    }

    private ApplicationContextRunner application() {
        return new ApplicationContextRunner()
                .withUserConfiguration(TestTally.class)
                .withBean(Receiving.class, Receiving::new);
    }

    private Throwable deliver(String body, ListenerInterceptor interceptor) {
        return deliver(body, application().withBean(ListenerInterceptor.class, () -> interceptor));
    }

    /** Returns the attempt's failure, or null. */
    private static Throwable deliver(String body, ApplicationContextRunner application) {
        var failures = new ArrayList<Throwable>();
        application.run(context -> {
            TestTally tally = context.getBean(TestTally.class);
            failures.add(catchThrowable(() -> tally.deliver(Message.of("orders", body))));
        });
        return failures.getFirst();
    }
}
