package tallymq.spring;

import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.MethodIntrospector;
import org.springframework.util.ReflectionUtils.MethodFilter;
import tallymq.internal.common.Problems;

/** A method of a bean. The type is that of the bean itself, not of its proxy. */
record BeanMethod(String beanName, Class<?> type, Method method) {
    /** Searches all beans, without creating the lazy ones. */
    static List<BeanMethod> findAll(ConfigurableApplicationContext context, MethodFilter filter) {
        var found = new ArrayList<BeanMethod>();
        for (String name : context.getBeanNamesForType(Object.class)) {
            Class<?> type = AutoProxyUtils.determineTargetClass(context.getBeanFactory(), name);
            if (type != null && !ScopedProxyUtils.isScopedTarget(name)) {
                select(type, filter).forEach(method -> found.add(new BeanMethod(name, type, method)));
            }
        }
        return found;
    }

    static Set<Method> select(Class<?> type, MethodFilter filter) {
        try {
            return MethodIntrospector.selectMethods(type, filter);
        } catch (IllegalStateException missingClass) {
            // A library's bean may have methods that name an optional dependency.
            Problems.LOG.log(Level.INFO, "The methods of " + type + " cannot be searched for annotations.");
            return Set.of();
        }
    }
}
