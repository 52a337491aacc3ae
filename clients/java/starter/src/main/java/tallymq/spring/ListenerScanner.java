package tallymq.spring;

import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Stream;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.Message;
import tallymq.internal.common.BoundedLog;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Require;

/** Finds the listeners of all beans, including lazy ones. It refuses a method that would work outside the inbox. */
record ListenerScanner(ConfigurableApplicationContext context, TallyProperties properties, String service) {
    private static final Set<Integer> JOINING_PROPAGATIONS = Set.of(
            TransactionDefinition.PROPAGATION_REQUIRED,
            TransactionDefinition.PROPAGATION_MANDATORY,
            TransactionDefinition.PROPAGATION_SUPPORTS);

    List<ListenerMethod> scan() {
        var found = new LinkedHashMap<String, ListenerMethod>();
        for (BeanMethod each : BeanMethod.findAll(context, ListenerScanner::isListener)) {
            ListenerMethod listener = describe(context.getBean(each.beanName()), each.type(), each.method());
            boolean isFirst = found.put(listener.options().name(), listener) == null;
            require(isFirst, each.method(), "shares its topic and group with another listener; give it its own group");
        }
        return List.copyOf(found.values());
    }

    /** Returns the interceptors from the outermost. */
    List<ListenerInterceptor> interceptors() {
        return context.getBeanProvider(ListenerInterceptor.class)
                .orderedStream()
                .toList();
    }

    private ListenerMethod describe(Object bean, Class<?> type, Method method) {
        TallyListener annotation =
                Objects.requireNonNull(AnnotatedElementUtils.findMergedAnnotation(method, TallyListener.class));
        List<Type> parameters = Stream.of(method.getGenericParameterTypes())
                .map(parameter -> GenericTypeResolver.resolveType(parameter, type))
                .toList();
        int payloads = parameters.size() - Collections.frequency(parameters, Delivery.class);
        require(
                !parameters.isEmpty() && payloads <= 1 && !parameters.contains(Message.class),
                method,
                "must take a payload, a Delivery, or both");
        boolean isAsync = AnnotatedElementUtils.hasAnnotation(method, Async.class)
                || AnnotatedElementUtils.hasAnnotation(type, Async.class);
        require(
                method.getReturnType() == void.class && !isAsync,
                method,
                "must return void, and must not be @Async, because its message is acknowledged when it returns. "
                        + "Wait inside the method for a Mono, Flux, Stream or Future");
        boolean missesTarget = AopUtils.isCglibProxy(bean) && Modifier.isFinal(method.getModifiers());
        require(!missesTarget, method, "must not be final, because its bean has a proxy");
        parameters.forEach(parameter -> requireReadable(method, parameter));
        Method invocable = AopUtils.selectInvocableMethod(method, bean.getClass());
        ReflectionUtils.makeAccessible(invocable);
        TransactionDefinition definition = TransactionDefinition.withDefaults();
        if (annotation.transactional()) {
            require(
                    properties.mode() != TallyProperties.Mode.NO_DATABASE,
                    method,
                    "needs a database to take effect once. With tallymq.mode=no-database, set transactional = false");
            definition = definition(type, method);
            Tries.watch(bean, type, method);
        } else {
            require(!annotation.sagaParticipant(), method, "is a sagaParticipant, so it must be transactional");
        }
        return new ListenerMethod(
                bean,
                invocable,
                parameters,
                options(annotation, definition),
                definition,
                annotation.transactional(),
                annotation.allowNewTransactions(),
                annotation.keepFailedTries(),
                new BoundedLog(Level.ERROR, "such messages"));
    }

    private void requireReadable(Method method, Type parameter) {
        String defect =
                parameter.equals(Delivery.class) ? null : Json.of(context).findDefect(parameter);
        require(defect == null, method, "takes a payload that Jackson cannot create: " + defect);
    }

    private TransactionDefinition definition(Class<?> type, Method method) {
        var definition = new DefaultTransactionDefinition();
        definition.setName(ClassUtils.getQualifiedMethodName(method));
        var source = new AnnotationTransactionAttributeSource(false);
        source.setEmbeddedValueResolver(this::resolve);
        TransactionAttribute declared = source.getTransactionAttribute(method, type);
        if (declared != null) {
            boolean joins = JOINING_PROPAGATIONS.contains(declared.getPropagationBehavior()) && !declared.isReadOnly();
            require(joins, method, "must join the inbox's transaction, but its @Transactional has " + declared);
            require(usesOurManager(declared), method, "has a @Transactional with another transaction manager");
            definition.setIsolationLevel(declared.getIsolationLevel());
            definition.setTimeout(declared.getTimeout());
        }
        return definition;
    }

    private boolean usesOurManager(TransactionAttribute declared) {
        if (context.getBeanNamesForType(TransactionManager.class).length <= 1) {
            return true;
        }
        String qualifier = declared.getQualifier();
        TransactionManager used = qualifier == null || qualifier.isEmpty()
                ? context.getBean(TransactionManager.class)
                : BeanFactoryAnnotationUtils.qualifiedBeanOfType(
                        context.getBeanFactory(), TransactionManager.class, qualifier);
        return used.equals(
                Managers.find(context, properties.transactionManager()).getBeanInstance());
    }

    private Listener.Options options(TallyListener annotation, TransactionDefinition definition) {
        TallyProperties.ListenerDefaults defaults = properties.listener();
        String group = annotation.group().isEmpty() ? service : resolve(annotation.group());
        int concurrency = annotation.concurrency() == 0 ? defaults.concurrency() : annotation.concurrency();
        int maxAttempts = annotation.maxAttempts() == 0 ? defaults.maxAttempts() : annotation.maxAttempts();
        Duration timeout = timeout(annotation, definition);
        // The timeout of @Transactional alone lets no calls overlap.
        boolean abandonsCalls =
                !resolve(annotation.timeout()).isBlank() || !defaults.timeout().isZero();
        var retries = new Listener.Retries(maxAttempts, defaults.minBackoff(), defaults.maxBackoff());
        return new Listener.Options(
                resolve(annotation.topic()),
                group,
                /* hasDefaultGroup= */ annotation.group().isEmpty(),
                resolve(annotation.tags()),
                concurrency,
                defaults.lease(),
                timeout,
                abandonsCalls,
                retries,
                annotation.keyRuns(),
                annotation.sagaParticipant());
    }

    private Duration timeout(TallyListener annotation, TransactionDefinition definition) {
        String own = resolve(annotation.timeout()).strip();
        if (!own.isEmpty()) {
            // Spring would read milliseconds, while @Transactional has seconds.
            Require.that(!own.matches("[1-9]\\d*"), "a listener's timeout needs a unit, as in " + own + "s");
            return DurationStyle.detectAndParse(own);
        }
        if (definition.getTimeout() >= 0) {
            // Spring gets a second to cancel a running statement, before the library closes the connection.
            return Duration.ofSeconds(definition.getTimeout() + 1L);
        }
        return properties.listener().timeout();
    }

    private String resolve(String text) {
        return context.getEnvironment().resolveRequiredPlaceholders(text);
    }

    static boolean isListener(Method method) {
        return AnnotatedElementUtils.hasAnnotation(method, TallyListener.class);
    }

    private static void require(boolean condition, Method method, String problem) {
        Require.that(condition, "the listener " + ClassUtils.getQualifiedMethodName(method) + " " + problem);
    }
}
