package programs;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManagerFactory;
import javax.sql.DataSource;
import org.springframework.boot.test.util.TestPropertyValues;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import tallymq.spring.TallyAutoConfiguration;

/** Assembles small applications. Without Boot's other auto-configurations, they start in a fraction of the time. */
public final class Services {
    private Services() {}

    @EnableTransactionManagement
    static class Transactions {}

    public static HikariDataSource pool(String url, int size) {
        var pool = new HikariDataSource();
        pool.setJdbcUrl(url);
        pool.setMaximumPoolSize(size);
        pool.setMinimumIdle(1);
        return pool;
    }

    /** Returns a context that is not refreshed yet, with the JDBC or the JPA manager unless the pool is null. */
    public static AnnotationConfigApplicationContext context(DataSource pool, boolean jpa, String... properties) {
        var context = new AnnotationConfigApplicationContext();
        TestPropertyValues.of(properties).applyTo(context);
        if (pool == null) {
            context.register(TallyAutoConfiguration.class);
            return context;
        }
        context.registerBean(DataSource.class, () -> pool);
        context.registerBean(JdbcTemplate.class, () -> new JdbcTemplate(pool));
        if (jpa) {
            context.registerBean(LocalContainerEntityManagerFactoryBean.class, () -> entities(pool));
            context.registerBean(
                    JpaTransactionManager.class,
                    () -> new JpaTransactionManager(context.getBean(EntityManagerFactory.class)));
        } else {
            context.registerBean(JdbcTransactionManager.class, () -> new JdbcTransactionManager(pool));
        }
        context.register(Transactions.class, TallyAutoConfiguration.class);
        return context;
    }

    private static LocalContainerEntityManagerFactoryBean entities(DataSource pool) {
        var factory = new LocalContainerEntityManagerFactoryBean();
        factory.setDataSource(pool);
        factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
        factory.setManagedTypes(PersistenceManagedTypes.of(Note.class.getName(), Wallet.class.getName()));
        return factory;
    }
}
