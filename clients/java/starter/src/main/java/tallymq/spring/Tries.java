package tallymq.spring;

import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.Advisor;
import org.springframework.aop.PointcutAdvisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.util.ReflectionUtils;
import tallymq.TallyException;

/**
 * The calls of a listener's method within one transaction. An aspect such as {@code @Retryable} may make several, and
 * all would commit. So each repeat begins with a rollback of the previous call, or else fails the attempt.
 */
final class Tries {
    private static final ThreadLocal<Tries> CURRENT = new ThreadLocal<>();
    private static final MethodInterceptor ADVICE = call -> {
        Tries tries = CURRENT.get();
        return tries != null && tries.isTry(call.getMethod()) ? tries.attempt(call) : call.proceed();
    };

    private final Method method;
    private final OpenTransaction transaction;
    private @Nullable Checkpoint start;
    private @Nullable Throwable lastFailure;
    private @Nullable Throwable refusal;
    private boolean isInside;

    private Tries(Method method, OpenTransaction transaction) {
        this.method = method;
        this.transaction = transaction;
    }

    /** Adds the innermost advice to a bean that has aspects on this method. Other listeners pay for no savepoint. */
    static void watch(Object bean, Class<?> type, Method method) {
        Advised innermost = null;
        boolean hasAspects = false;
        for (Object layer = bean; layer instanceof Advised proxy; layer = AopProxyUtils.getSingletonTarget(layer)) {
            innermost = proxy;
            hasAspects |= Stream.of(proxy.getAdvisors()).anyMatch(advisor -> mayRepeat(advisor, type, method));
        }
        if (innermost != null && hasAspects && !innermost.isFrozen() && innermost.indexOf(ADVICE) < 0) {
            innermost.addAdvice(ADVICE);
        }
    }

    /** Runs the call of a listener's proxy, in the listener's transaction. */
    static void run(Method method, Managers.Work call) throws Exception {
        var tries = new Tries(method, OpenTransaction.current());
        CURRENT.set(tries);
        try {
            call.run();
        } finally {
            CURRENT.remove();
        }
        if (tries.refusal != null) { // An aspect has swallowed it, as @Recover does.
            ReflectionUtils.rethrowException(tries.refusal);
        }
    }

    private static boolean mayRepeat(Advisor advisor, Class<?> type, Method method) {
        if (advisor.getAdvice() instanceof TransactionInterceptor || advisor.getAdvice() == ADVICE) {
            return false;
        }
        return !(advisor instanceof PointcutAdvisor selective)
                || selective.getPointcut().getMethodMatcher().matches(method, type);
    }

    /** The proxy may name the method of an interface. A call from inside the listener is no new try. */
    private boolean isTry(Method called) {
        return !isInside
                && called.getName().equals(method.getName())
                && Arrays.equals(called.getParameterTypes(), method.getParameterTypes());
    }

    private @Nullable Object attempt(MethodInvocation call) throws Throwable {
        if (refusal == null) {
            refusal = begin();
        }
        if (refusal != null) {
            throw refusal;
        }
        isInside = true;
        try {
            return call.proceed();
        } catch (Throwable error) {
            lastFailure = error;
            throw error;
        } finally {
            isInside = false;
        }
    }

    /** Returns why no try can begin. That is the previous try's failure, so that it decides about the message. */
    private @Nullable Throwable begin() {
        try {
            if (start == null) {
                start = transaction.checkpoint();
                return null;
            }
            if (start.restore()) {
                return null;
            }
        } catch (SQLException error) {
            return lastFailure != null ? lastFailure : error;
        }
        return lastFailure != null
                ? lastFailure
                : new TallyException("An aspect has called the listener twice, and the first call cannot be undone.");
    }
}
