package tallymq.spring;

import java.util.concurrent.atomic.AtomicReference;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.sql.init.dependency.DependsOnDatabaseInitialization;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import tallymq.Tally;

/** Provides the {@link tallymq.Tally} bean, and runs the listeners. It is public so that it can be excluded. */
@AutoConfiguration
public final class TallyAutoConfiguration {
    TallyAutoConfiguration() {}

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnProperty(name = "tallymq.mode", havingValue = "test")
    @Import(TestTally.class)
    static class WithoutBroker {}

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnExpression("!'${tallymq.mode:}'.equalsIgnoreCase('test')")
    @ConditionalOnMissingBean(TestTally.class)
    @EnableConfigurationProperties(TallyProperties.class)
    @Import({TransactionTracker.class, HealthIndicators.Boot3.class, HealthIndicators.Boot4.class})
    static class WithBroker {
        @Bean
        @DependsOnDatabaseInitialization
        TallyRuntime tallyRuntime(TallyProperties properties, ConfigurableApplicationContext context) {
            return new TallyRuntime(properties, context);
        }

        /** It finds the runtime late, so that an entity listener can depend on this bean without a cycle. */
        @Bean
        Tally tally(ObjectProvider<TallyRuntime> provider) {
            var found = new AtomicReference<TallyRuntime>();
            return message -> {
                TallyRuntime runtime = found.get();
                if (runtime == null) {
                    runtime = provider.getObject();
                    found.set(runtime);
                }
                runtime.publish(message);
            };
        }
    }
}
