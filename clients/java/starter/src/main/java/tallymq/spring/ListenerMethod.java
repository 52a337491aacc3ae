package tallymq.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Type;
import java.util.List;
import java.util.Objects;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.util.ReflectionUtils;
import tallymq.Delivery;
import tallymq.RejectException;
import tallymq.internal.common.Listener;

/** A validated method with {@link TallyListener}. */
record ListenerMethod(
        Object bean, Method method, List<Type> parameters, Listener.Options options, TransactionDefinition definition) {
    void invoke(Delivery delivery, Json json) throws Exception {
        Object[] arguments =
                parameters.stream().map(type -> argument(type, delivery, json)).toArray();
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
            throw new RejectException("The body cannot be read as " + type.getTypeName() + ".", error);
        }
    }
}
