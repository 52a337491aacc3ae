package tallymq.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Type;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import tallymq.Delivery;
import tallymq.TallyException;
import tallymq.internal.common.BoundedLog;
import tallymq.internal.common.Listener;

/** A validated method with {@link TallyListener}. */
record ListenerMethod(
        Object bean,
        Method method,
        List<Type> parameters,
        Listener.Options options,
        TransactionDefinition definition,
        boolean isTransactional,
        boolean allowsNewTransactions,
        boolean keepsFailedTries,
        BoundedLog undoneLog) {
    void invoke(Delivery delivery, Json json) throws Exception {
        Object[] arguments =
                parameters.stream().map(type -> argument(type, delivery, json)).toArray();
        Optional<OpenTransaction> transaction = OpenTransaction.find(OpenTransaction.class);
        if (!isTransactional || transaction.isEmpty()) {
            call(arguments);
        } else if (allowsNewTransactions) {
            callInTransaction(arguments, delivery);
        } else {
            new RunningListener(ClassUtils.getQualifiedMethodName(method), transaction.get())
                    .run(() -> callInTransaction(arguments, delivery));
        }
    }

    private void callInTransaction(Object[] arguments, Delivery delivery) throws Exception {
        if (keepsFailedTries) {
            call(arguments);
        } else {
            Tries.run(method, arguments, () -> call(arguments))
                    .ifPresent(failure -> reportUndoneTries(delivery, failure));
        }
    }

    private void reportUndoneTries(Delivery delivery, Throwable lastFailure) {
        String text = "The listener %s acknowledges message %s of %s, although a call has failed and is rolled back. "
                + "Its aspect has swallowed the failure. If that needs what the call wrote, set keepFailedTries.";
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                undoneLog.log(text.formatted(definition.getName(), delivery.id(), delivery.topic()), lastFailure);
            }
        });
    }

    private void call(Object[] arguments) throws Exception {
        try {
            method.invoke(bean, arguments);
        } catch (InvocationTargetException wrapper) {
            ReflectionUtils.rethrowException(wrapper.getTargetException());
        }
    }

    private static Object argument(Type type, Delivery delivery, Json json) {
        if (type.equals(Delivery.class)) {
            return delivery;
        }
        if (type.equals(byte[].class)) {
            return delivery.body();
        }
        if (type.equals(String.class)) {
            return new String(delivery.body(), UTF_8);
        }
        try {
            return Objects.requireNonNull(json.reader().read(delivery.body(), type), "the body is null");
        } catch (IOException | RuntimeException error) {
            // This is no rejection: during a deployment, the next attempt may reach a release that can read the body.
            // The parser's exception is left out, because its text may quote the body.
            throw new TallyException("The body cannot be read as %s: %s at %s"
                    .formatted(type.getTypeName(), error.getClass().getName(), json.pathOf(error)));
        }
    }
}
