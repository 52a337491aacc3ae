package tallymq.spring;

import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.Advisor;
import org.springframework.aop.PointcutAdvisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import tallymq.TallyException;
import tallymq.internal.common.Problems;
import tallymq.internal.tables.SqlErrors;

/**
 * The calls of a listener's method within one transaction. An aspect such as {@code @Retryable} may repeat a failed
 * call, and all tries would commit. So the failed tries of a repeated call are rolled back, or else the attempt fails.
 *
 * <p>Other calls stay. An aspect may fan out over items or tenants, or answer an exception that follows a wanted write.
 *
 * <p>These rules are frozen, because programs rely on them. Describe a further case in the guide, and add no rule.
 */
final class Tries {
    private static final ThreadLocal<Tries> CURRENT = new ThreadLocal<>();
    private static final MethodInterceptor ADVICE = call -> {
        Tries tries = CURRENT.get();
        return tries != null && tries.isTry(call.getMethod()) ? tries.attempt(call) : call.proceed();
    };

    private static final Problems WARNINGS = new Problems();
    private static final String RETRIED = "has failed, and an aspect has repeated the call";
    private static final String UNDONE = "the failed try is rolled back, so the work takes effect once. Set "
            + "keepFailedTries on @TallyListener only if its writes are safe to repeat, as a log of the tries is.";
    private static final String SWALLOWED = "has failed, and an aspect has gone on without repeating the call";
    private static final String REPEATED = "has succeeded, and an aspect has called it again with the same arguments";

    private final Method method;
    private final OpenTransaction transaction;
    private @Nullable Call last;
    private @Nullable Throwable refusal;
    private @Nullable Throwable undoneFailure;
    private boolean isInside;

    /** A call that has ended. Its failure is null after a success. */
    private record Call(
            List<@Nullable Object> arguments,
            Checkpoint start,
            @Nullable Throwable failure,
            boolean isUndone) {
        boolean hasArguments(Object[] others) {
            return Arrays.deepEquals(arguments.toArray(), others);
        }
    }

    private Tries(Method method, OpenTransaction transaction) {
        this.method = method;
        this.transaction = transaction;
    }

    /** Adds the innermost advice to a bean that has aspects on this method. Other listeners pay for no savepoint. */
    static void watch(Object bean, Class<?> type, Method method) {
        if (bean instanceof ScopedObject && AopProxyUtils.getSingletonTarget(bean) == null) {
            return; // The aspects are on its targets, which ScopedListeners watches.
        }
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

    /** Calls a listener's proxy in its transaction. Returns the last failure if all tries of a call were undone. */
    static Optional<Throwable> run(Method method, Managers.Work call) throws Exception {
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
        tries.noteSwallowedFailure();
        return Optional.ofNullable(tries.undoneFailure);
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

    private @Nullable Object attempt(MethodInvocation invocation) throws Throwable {
        Object[] arguments = invocation.getArguments().clone();
        boolean isRetry = prepareFor(arguments);
        if (refusal != null) {
            throw refusal;
        }
        Checkpoint start = checkpoint();
        isInside = true;
        try {
            Object result = invocation.proceed();
            last = new Call(Arrays.asList(arguments), start, null, false);
            return result;
        } catch (Throwable error) {
            // At once, because this may be the last try, and what @Recover then writes must stay.
            if (isRetry) {
                undo(start, error);
            }
            last = new Call(Arrays.asList(arguments), start, error, isRetry);
            throw error;
        } finally {
            isInside = false;
        }
    }

    /** Returns whether the next call repeats a failed one. Only that shows that a first try must be undone. */
    private boolean prepareFor(Object[] arguments) {
        if (last == null || refusal != null) {
            return false;
        }
        if (!last.hasArguments(arguments)) {
            noteSwallowedFailure();
            return false;
        }
        Throwable failure = last.failure();
        if (failure == null) {
            warn(REPEATED);
            return false;
        }
        if (!last.isUndone()) {
            undo(last.start(), failure);
        }
        return true;
    }

    private Checkpoint checkpoint() {
        try {
            return transaction.checkpoint();
        } catch (SQLException error) {
            TallyException explained = SqlErrors.explain(error);
            refusal = last != null && last.failure() != null ? last.failure() : explained;
            throw explained;
        }
    }

    /** If that is impossible, the try's own failure decides about the message. */
    private void undo(Checkpoint start, Throwable failure) {
        try {
            start.restore();
            WARNINGS.logRarely(Level.WARNING, name() + " " + RETRIED, UNDONE);
        } catch (SQLException | RuntimeException obstacle) {
            refusal = failure;
            String event =
                    name() + " is repeated by an aspect, but a failed try cannot be undone, so the attempt fails";
            Problems.LOG.log(Level.WARNING, event + ": " + obstacle.getMessage());
        }
    }

    private void noteSwallowedFailure() {
        if (last == null || last.failure() == null) {
            return;
        }
        if (last.isUndone()) {
            undoneFailure = last.failure();
        } else {
            warn(SWALLOWED);
        }
    }

    private void warn(String event) {
        WARNINGS.logRarely(Level.WARNING, name() + " " + event, "what the call has written is not rolled back.");
    }

    private String name() {
        return "The listener " + ClassUtils.getQualifiedMethodName(method);
    }
}
