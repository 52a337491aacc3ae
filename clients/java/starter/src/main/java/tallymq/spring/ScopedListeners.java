package tallymq.spring;

import java.lang.reflect.Method;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.Role;

/**
 * Lets {@link Tries} watch each object that a scope such as {@code @RefreshScope} creates behind its proxy. It has no
 * order, so it runs after the processors that add aspects.
 */
@Role(BeanDefinition.ROLE_INFRASTRUCTURE)
final class ScopedListeners implements BeanPostProcessor {
    /** Other scopes create a bean for each request. */
    private final Map<Class<?>, Set<Method>> listenersByType = new ConcurrentHashMap<>();

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof Advised && ScopedProxyUtils.isScopedTarget(name)) {
            Class<?> type = AopProxyUtils.ultimateTargetClass(bean);
            listenersByType
                    .computeIfAbsent(type, _ -> BeanMethod.select(type, ListenerScanner::isListener))
                    .forEach(method -> Tries.watch(bean, type, method));
        }
        return bean;
    }
}
