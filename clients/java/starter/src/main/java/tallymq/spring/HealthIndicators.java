package tallymq.spring;

import java.util.Map;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.context.annotation.Bean;

/** The health indicator {@code tallymq}, which is down while a background activity fails. */
final class HealthIndicators {
    private HealthIndicators() {}

    @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
    @ConditionalOnExpression("${management.health.tallymq.enabled:${management.health.defaults.enabled:true}}")
    static class Boot3 {
        @Bean
        org.springframework.boot.actuate.health.HealthIndicator tallymqHealthIndicator(TallyRuntime runtime) {
            return () -> {
                Map<String, String> problems = runtime.problems();
                return org.springframework.boot.actuate.health.Health.status(problems.isEmpty() ? "UP" : "DOWN")
                        .withDetails(problems)
                        .build();
            };
        }
    }

    @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
    @ConditionalOnExpression("${management.health.tallymq.enabled:${management.health.defaults.enabled:true}}")
    static class Boot4 {
        @Bean
        org.springframework.boot.health.contributor.HealthIndicator tallymqHealthIndicator(TallyRuntime runtime) {
            return () -> {
                Map<String, String> problems = runtime.problems();
                return org.springframework.boot.health.contributor.Health.status(problems.isEmpty() ? "UP" : "DOWN")
                        .withDetails(problems)
                        .build();
            };
        }
    }
}
