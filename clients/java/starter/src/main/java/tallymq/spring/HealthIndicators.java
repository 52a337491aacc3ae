package tallymq.spring;

import java.util.Map;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.context.annotation.Bean;
import tallymq.internal.common.Health;

/** The indicator {@code tallymq} is down while anything fails, and {@code tallymqLiveness} only if a restart helps. */
final class HealthIndicators {
    private HealthIndicators() {}

    @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
    @ConditionalOnExpression("${management.health.tallymq.enabled:${management.health.defaults.enabled:true}}")
    static class Boot3 {
        @Bean
        org.springframework.boot.actuate.health.HealthIndicator tallymqHealthIndicator(TallyRuntime runtime) {
            return () -> {
                Map<String, String> problems = runtime.health().problems();
                return org.springframework.boot.actuate.health.Health.status(problems.isEmpty() ? "UP" : "DOWN")
                        .withDetails(problems)
                        .build();
            };
        }

        @Bean
        org.springframework.boot.actuate.health.HealthIndicator tallymqLivenessHealthIndicator(TallyRuntime runtime) {
            return () -> {
                Health health = runtime.health();
                return org.springframework.boot.actuate.health.Health.status(health.isLive() ? "UP" : "DOWN")
                        .withDetails(livenessDetails(health))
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
                Map<String, String> problems = runtime.health().problems();
                return org.springframework.boot.health.contributor.Health.status(problems.isEmpty() ? "UP" : "DOWN")
                        .withDetails(problems)
                        .build();
            };
        }

        @Bean
        org.springframework.boot.health.contributor.HealthIndicator tallymqLivenessHealthIndicator(
                TallyRuntime runtime) {
            return () -> {
                Health health = runtime.health();
                return org.springframework.boot.health.contributor.Health.status(health.isLive() ? "UP" : "DOWN")
                        .withDetails(livenessDetails(health))
                        .build();
            };
        }
    }

    private static Map<String, ?> livenessDetails(Health health) {
        if (health.oldestHandler().isEmpty()) {
            return Map.of();
        }
        Health.Handler oldest = health.oldestHandler().get();
        long runningMs = oldest.age().toMillis();
        return Map.of(
                "oldestHandler", Map.of("topic", oldest.topic(), "group", oldest.group(), "runningMs", runningMs));
    }
}
