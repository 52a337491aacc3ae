package tallymq.spring;

import io.micrometer.observation.ObservationPredicate;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.sql.init.dependency.DependsOnDatabaseInitialization;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.core.type.AnnotatedTypeMetadata;
import tallymq.Tally;
import tallymq.internal.common.Untraced;

/** Provides the {@link tallymq.Tally} bean, and runs the listeners. It is public so that it can be excluded. */
@AutoConfiguration
@Import({HealthIndicators.Boot3.class, HealthIndicators.Boot4.class})
public final class TallyAutoConfiguration {
    TallyAutoConfiguration() {}

    @Configuration(proxyBeanMethods = false)
    @Conditional(IsEnabled.class)
    @ConditionalOnProperty(name = "tallymq.mode", havingValue = "test")
    @Import(TestTally.class)
    static class WithoutBroker {}

    @Configuration(proxyBeanMethods = false)
    @Conditional(IsEnabled.class)
    @ConditionalOnExpression("!'${tallymq.mode:}'.equalsIgnoreCase('test')")
    @ConditionalOnMissingBean(TestTally.class)
    @EnableConfigurationProperties(TallyProperties.class)
    @Import({TransactionTracker.class, ScopedListeners.class})
    static class WithBroker {
        @Bean
        @DependsOnDatabaseInitialization
        TallyRuntime tallyRuntime(TallyProperties properties, ConfigurableApplicationContext context) {
            var runtime = new TallyRuntime(properties, context);
            runtime.followEvents();
            return runtime;
        }

        @Bean
        Tally tally(ObjectProvider<TallyRuntime> provider, ConfigurableApplicationContext context) {
            return new SpringTally(provider, context.getBeanFactory());
        }

        @Bean
        static ObservationPredicate tallyUpkeepIsNotObserved() {
            return (name, context) -> !Untraced.isActive();
        }
    }

    /** Unlike ConditionalOnProperty, it fails on a misspelled value. */
    static final class IsEnabled implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            return context.getEnvironment().getProperty("tallymq.enabled", Boolean.class, true);
        }
    }
}
