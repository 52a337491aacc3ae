package tallymq.spring;

import java.util.ArrayList;
import java.util.LinkedHashSet;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.Role;
import org.springframework.core.PriorityOrdered;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Gives each new transaction an {@link OpenTransaction}. One that was registered only at the first publish could not
 * know whether the commit is over, because Spring still reports an active transaction in {@code afterCommit}.
 */
@Role(BeanDefinition.ROLE_INFRASTRUCTURE)
final class TransactionTracker implements BeanPostProcessor, PriorityOrdered {
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof AbstractPlatformTransactionManager manager) {
            var listeners = new LinkedHashSet<>(manager.getTransactionExecutionListeners());
            listeners.add(new Events(manager));
            manager.setTransactionExecutionListeners(new ArrayList<>(listeners));
        }
        return bean;
    }

    @Override
    public int getOrder() {
        return LOWEST_PRECEDENCE;
    }

    private record Events(PlatformTransactionManager manager) implements TransactionExecutionListener {
        @Override
        public void beforeBegin(TransactionExecution execution) {
            if (!execution.isNested() && !execution.isReadOnly()) {
                RunningListener.refuseNewTransaction();
            }
        }

        @Override
        public void afterBegin(TransactionExecution execution, @Nullable Throwable failure) {
            if (failure == null
                    && !execution.isNested()
                    && TransactionSynchronizationManager.isSynchronizationActive()) {
                TransactionSynchronizationManager.registerSynchronization(
                        new OpenTransaction(manager, (TransactionStatus) execution));
            }
        }

        /** Spring calls this after the {@code beforeCommit} of every synchronization. */
        @Override
        public void beforeCommit(TransactionExecution execution) {
            OpenTransaction.find(OpenTransaction.class).ifPresent(open -> open.confirm(execution));
        }
    }
}
