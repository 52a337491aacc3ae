package tallymq.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import tallymq.Tally;
import tallymq.TallyException;

/**
 * Stops the start if a method plainly publishes without a transaction. The publish itself would fail too late, after
 * the rows have committed. After a commit or on another thread, Spring would even only log the exception.
 */
final class PublisherCheck implements SmartInitializingSingleton {
    private static final String REQUEST_MAPPING = "org.springframework.web.bind.annotation.RequestMapping";

    private final ConfigurableApplicationContext context;
    private final AnnotationTransactionAttributeSource annotations = new AnnotationTransactionAttributeSource(false);

    PublisherCheck(ConfigurableApplicationContext context) {
        this.context = context;
    }

    @Override
    public void afterSingletonsInstantiated() {
        for (BeanMethod found : BeanMethod.findAll(context, PublisherCheck::mayPublish)) {
            String mistake = findMistake(found.method(), found.type());
            if (mistake != null) {
                throw new TallyException("Rows would commit without their message, because "
                        + ClassUtils.getQualifiedMethodName(found.method()) + " publishes " + mistake);
            }
        }
    }

    private @Nullable String findMistake(Method method, Class<?> type) {
        Calls calls = Calls.of(method);
        if (hasTransaction(method, type) || calls.include(PlatformTransactionManager.class, "getTransaction")) {
            return null;
        }
        if (publishes(calls) && (isAsync(method) || isTransactionalEventListener(method))) {
            return "outside its caller's transaction. "
                    + "Publish without @Async, and give a @TransactionalEventListener the phase BEFORE_COMMIT. "
                    + "If the work is independent, add @Transactional(propagation = REQUIRES_NEW).";
        }
        if (publishes(calls) && isEntryPoint(method)) {
            return "without a transaction. Add @Transactional.";
        }
        for (Method callee : calls.onThis()) {
            if (hasTransaction(callee, type) && publishes(Calls.of(callee))) {
                return "through this." + callee.getName() + "(), and a call through `this` opens no transaction. "
                        + "Add @Transactional to " + method.getName() + "(), or call another bean.";
            }
        }
        return null;
    }

    private boolean hasTransaction(Method method, Class<?> type) {
        var listener = AnnotatedElementUtils.findMergedAnnotation(method, TransactionalEventListener.class);
        return annotations.getTransactionAttribute(method, type) != null
                || AnnotatedElementUtils.hasAnnotation(method, TallyListener.class)
                || (listener != null && listener.phase() == TransactionPhase.BEFORE_COMMIT && !isAsync(method));
    }

    /** Other private methods are checked with their callers. */
    private static boolean mayPublish(Method method) {
        return ReflectionUtils.findField(method.getDeclaringClass(), null, Tally.class) != null
                && (!Modifier.isPrivate(method.getModifiers())
                        || isEntryPoint(method)
                        || isTransactionalEventListener(method));
    }

    private static boolean publishes(Calls calls) {
        return calls.include(Tally.class, "publish");
    }

    private static boolean isEntryPoint(Method method) {
        var present = MergedAnnotations.from(method, MergedAnnotations.SearchStrategy.TYPE_HIERARCHY);
        return present.isPresent(REQUEST_MAPPING) || present.isPresent(Scheduled.class);
    }

    private static boolean isAsync(Method method) {
        return AnnotatedElementUtils.hasAnnotation(method, Async.class)
                || (Modifier.isPublic(method.getModifiers())
                        && AnnotatedElementUtils.hasAnnotation(method.getDeclaringClass(), Async.class));
    }

    private static boolean isTransactionalEventListener(Method method) {
        return AnnotatedElementUtils.hasAnnotation(method, TransactionalEventListener.class);
    }
}
