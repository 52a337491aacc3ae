package tallymq.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.util.ClassUtils;
import tallymq.Tally;
import tallymq.TallyException;

/**
 * Stops the start if a method publishes without a transaction, after its caller's commit or on another thread. The
 * publish itself would fail too late: Spring only logs the exception, and the caller's rows commit without a message.
 */
record PublisherCheck(ConfigurableApplicationContext context) implements SmartInitializingSingleton {
    @Override
    public void afterSingletonsInstantiated() {
        for (BeanMethod found : BeanMethod.findAll(context, method -> isAsync(method) || runsAfterCompletion(method))) {
            if (publishesWithoutTransaction(found)) {
                throw new TallyException(ClassUtils.getQualifiedMethodName(found.method())
                        + " publishes outside its caller's transaction, so rows would commit without their message. "
                        + "Publish without @Async, and give a @TransactionalEventListener the phase BEFORE_COMMIT. "
                        + "If the work is independent, add @Transactional(propagation = REQUIRES_NEW).");
            }
        }
    }

    private static boolean publishesWithoutTransaction(BeanMethod found) {
        var annotations = new AnnotationTransactionAttributeSource(false);
        if (annotations.getTransactionAttribute(found.method(), found.type()) != null) {
            return false;
        }
        Calls calls = Calls.of(found.method());
        return calls.include(Tally.class, "publish")
                && !calls.include(PlatformTransactionManager.class, "getTransaction");
    }

    private static boolean isAsync(Method method) {
        return AnnotatedElementUtils.hasAnnotation(method, Async.class)
                || (Modifier.isPublic(method.getModifiers())
                        && AnnotatedElementUtils.hasAnnotation(method.getDeclaringClass(), Async.class));
    }

    private static boolean runsAfterCompletion(Method method) {
        var listener = AnnotatedElementUtils.findMergedAnnotation(method, TransactionalEventListener.class);
        return listener != null && listener.phase() != TransactionPhase.BEFORE_COMMIT;
    }
}
