package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;
import java.util.stream.IntStream;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.hibernate.context.spi.CurrentTenantIdentifierResolver;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.target.SingletonTargetSource;
import org.springframework.beans.BeanUtils;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.util.ClassUtils;
import programs.Services;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.spring.TallyListener;

/** Interceptors, in applications that choose a tenant for each thread. */
class TenantTest {
    private static final ThreadLocal<String> TENANT = new ThreadLocal<>();
    private static final String TOO_LATE = "Choose it in a ListenerInterceptor";

    @AutoClose
    private final Logs logs = new Logs();

    static class Routing extends AbstractRoutingDataSource {
        Routing(DataSource main, DataSource acme) {
            setTargetDataSources(Map.of("acme", acme));
            setDefaultTargetDataSource(main);
        }

        @Override
        protected Object determineCurrentLookupKey() {
            return TENANT.get();
        }
    }

    static class Invoicing extends ListenerTest.Recording {
        @TallyListener(topic = "${topic}")
        void receive(Delivery delivery) {
            db.update("INSERT INTO invoice VALUES (?)", delivery.attempt());
            if (delivery.attempt() == 1 && delivery.body()[0] == 'A') {
                throw new IllegalStateException("not yet");
            }
        }
    }

    @Test
    void anInterceptorChoosesTheDatabaseOfTheRowsAndTheInboxAndOutlastsTheCommit() throws Exception {
        var main = new DriverManagerDataSource(App.URL);
        new JdbcTemplate(main).execute("CREATE DATABASE acme");
        var acme = new JdbcTemplate(new DriverManagerDataSource(App.URL.replaceFirst("/\\w+\\?", "/acme?")));
        try {
            new App(acme.getDataSource(), false).start().close();
            acme.execute("CREATE TABLE invoice (attempt INT)");
            assertRouted(new Routing(main, acme.getDataSource()), acme);
        } finally {
            new JdbcTemplate(main).execute("DROP DATABASE acme" + (App.ON_POSTGRES ? " WITH (FORCE)" : ""));
        }
    }

    private void assertRouted(Routing pool, JdbcTemplate acme) throws Exception {
        var committed = new LinkedBlockingQueue<List<Integer>>();
        ListenerInterceptor interceptor = (delivery, invocation) -> {
            TENANT.set(delivery.headers().get("tenant"));
            try {
                invocation.proceed();
            } finally {
                TENANT.remove();
                committed.add(acme.queryForList("SELECT attempt FROM invoice", Integer.class));
            }
        };
        var app = new App(pool, false, "tallymq.listener.min-backoff=10ms");
        app.context.registerBean(ListenerInterceptor.class, () -> interceptor);
        try (App started = app.start(ListenerTest.Calls.class, Invoicing.class)) {
            app.send(app.message("A").withHeader("tenant", "acme"));
            assertThat(App.take(committed)).isEmpty();
            assertThat(App.take(committed)).containsExactly(2);
            assertThat(acme.queryForList("SELECT 1 FROM tallymq_inbox")).hasSize(1);
            assertThat(app.db.queryForList("SELECT 1 FROM tallymq_turn WHERE topic = ?", app.name))
                    .isEmpty();
            assertOwnHorizons(app, acme);
        }
    }

    /** The default database has pruned nothing, and its message comes just before the tenant's. */
    private void assertOwnHorizons(App app, JdbcTemplate acme) throws Exception {
        String horizon = "INSERT INTO tallymq_pruned (consumer_group, topic, queue, before_ms, before_offset) "
                + "VALUES (?, ?, ?, ?, 0)";
        for (int queue = 0; queue < 4; queue++) {
            acme.update(horizon, app.name, app.name, queue, Long.MAX_VALUE);
        }
        app.db.execute("CREATE TABLE IF NOT EXISTS invoice (attempt INT)");
        app.send(app.message("B"));
        app.send(app.message("C").withHeader("tenant", "acme"));
        App.await("the rejection", () -> logs.has("has rejected", "inbox pruned"));
        assertThat(app.db.queryForList("SELECT attempt FROM invoice", Integer.class)).containsExactly(1);
        assertThat(acme.queryForList("SELECT attempt FROM invoice")).hasSize(1);
    }

    @Test
    void aTenantWithoutTablesHoldsUpNoOtherAndKeepsItsAttempts() throws Exception {
        var main = Services.pool(App.URL, 4);
        new JdbcTemplate(main).execute("CREATE DATABASE bare");
        String url = App.URL.replaceFirst("/\\w+\\?", "/bare?");
        var bare = Services.pool(url, 4);
        var ids = new LinkedBlockingQueue<String>();
        var app = new App(new Routing(main, bare), false, "tallymq.listener.max-attempts=1", "tallymq.topics[0].queues=1");
        app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> {
            ids.add(delivery.id());
            TENANT.set(delivery.tag());
            try {
                invocation.proceed();
            } finally {
                TENANT.remove();
            }
        });
        try (main; bare; App started = app.start(App.Collector.class)) {
            List<String> keys = IntStream.range(0, 24).mapToObj(String::valueOf).toList();
            keys.forEach(key -> app.send(app.message("A").withKey(key).withTag("acme")));
            assertThat(app.drain()).isEmpty();
            assertThat(ids).anyMatch(id -> logs.has(id, "is unusable"));
            assertThat(app.health()).startsWith("DOWN").contains("tallymq_inbox");

            new App(new DriverManagerDataSource(url), false).start().close();
            var arrived = app.context.getBean(App.Collector.class).deliveries;
            App.await("the tenant's messages", () -> arrived.size() >= keys.size());
            assertThat(arrived).map(Delivery::key).containsExactlyInAnyOrderElementsOf(keys);
            App.await("good health", () -> app.health().startsWith("UP"));
        }
    }

    static class LosingItsConnection extends ListenerTest.Recording {
        final AtomicBoolean isFirst = new AtomicBoolean(true);

        @TallyListener(topic = "${topic}")
        void receive(Delivery delivery) {
            if (isFirst.getAndSet(false)) {
                db.execute("SELECT pg_terminate_backend(pg_backend_pid())");
            }
            calls.seen.add(delivery.attempt());
        }
    }

    @Test
    void anOutageThatIsOverIsNotTakenForABrokenTenant() throws Exception {
        assumeTrue(App.ON_POSTGRES, "MariaDB's driver reports a killed connection as a timeout");
        var app = new App();
        app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> invocation.proceed());
        try (App started = app.start(ListenerTest.Calls.class, LosingItsConnection.class)) {
            app.send(app.message("A"));
            assertThat(App.take(app.context.getBean(ListenerTest.Calls.class).seen)).isEqualTo(1);
            assertThat(logs.has("is unusable")).isFalse();
        }
    }

    @Test
    void theBrokerLearnsOfADeadLetterThatNoInboxHasRecorded() throws Exception {
        var app = new App("tallymq.listener.max-attempts=1");
        app.context.registerBean(ListenerInterceptor.class, () -> (_, _) -> {
            throw new IllegalStateException("no such tenant");
        });
        try (App started = app.start(ListenerTest.Calls.class, Invoicing.class)) {
            app.send(app.message("A").withKey("k"));
            App.await("the dead letter", () -> !app.deadLetterReasons().isEmpty());
            assertThat(app.deadLetterReasons()).endsWith("no such tenant (not recorded in the inbox)\n");
        }
    }

    static class Switching extends ListenerTest.Recording {
        @TallyListener(topic = "${topic}", maxAttempts = 1)
        void receive(String tenant) throws SQLException {
            DataSourceUtils.getConnection(db.getDataSource()).setCatalog(tenant);
            db.update("INSERT INTO invoice VALUES (1)");
        }
    }

    @Test
    void aListenerMaySelectAnotherDatabaseOnMySql() throws Exception {
        assumeTrue(!App.ON_POSTGRES);
        var pool = Services.pool(App.URL, 4);
        pool.setCatalog("bank");
        var app = new App(pool, false);
        // With an interceptor, the horizon is also read after the listener.
        app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> invocation.proceed());
        try (App started = app.start(ListenerTest.Calls.class, Switching.class)) {
            app.db.execute("CREATE DATABASE " + app.name);
            app.db.execute("CREATE TABLE " + app.name + ".invoice (attempt INT)");
            app.send(app.message(app.name));
            app.send(app.message(app.name));
            App.await("both rows", () -> app.db.queryForList("SELECT 1 FROM " + app.name + ".invoice").size() == 2);
        }
    }

    @Test
    void theWatermarkOfTheInboxCountsAlthoughTheSelectedDatabaseHasItsOwn() throws Exception {
        assumeTrue(!App.ON_POSTGRES);
        var pool = Services.pool(App.URL, 4);
        pool.setCatalog("bank");
        try (App app = new App(pool, false, "tallymq.topics[0].queues=1").start(ListenerTest.Calls.class, Switching.class)) {
            app.db.execute("CREATE DATABASE " + app.name);
            app.db.execute("CREATE TABLE " + app.name + ".invoice (attempt INT)");
            app.db.execute("CREATE TABLE " + app.name + ".tallymq_turn LIKE tallymq_turn");
            app.db.update("INSERT INTO tallymq_turn VALUES (?, ?, 'queue 0', 0, 1e18, 0)", app.name, app.name);
            app.send(app.message(app.name));
            App.await("the dead letter", () -> !app.deadLetterReasons().isEmpty());
            assertThat(app.deadLetterReasons()).contains("a later delivery");
            assertThat(app.db.queryForList("SELECT 1 FROM " + app.name + ".invoice")).isEmpty();
        }
    }

    @AnyPlatform
    @Test
    void routingWithoutAnInterceptorStopsTheStartAlsoBehindAProxy() {
        DataSource traced = ProxyFactory.getProxy(DataSource.class, new SingletonTargetSource(routing()));
        for (DataSource pool : List.of(routing(), new LazyConnectionDataSourceProxy(routing()), traced)) {
            assertThatThrownBy(() -> new App(pool, false).start(App.Collector.class)).hasStackTraceContaining(TOO_LATE);
        }
    }

    @AnyPlatform
    @Test
    void routingForReplicasStartsWithAnInterceptorThatOnlyProceeds() throws Exception {
        var app = new App(routing(), false, "tallymq.keep-inbox=1d");
        app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> invocation.proceed());
        try (App started = app.start(App.Collector.class)) {
            assertThat(app.drain()).isEmpty();
        }
        assertThat(logs.has("prunes only the default database")).isTrue();
    }

    static class Mailing {
        final BlockingQueue<String> bodies = new LinkedBlockingQueue<>();

        @TallyListener(topic = "${topic}", transactional = false)
        void receive(String body) {
            bodies.add(body);
        }
    }

    @AnyPlatform
    @Test
    void routingNeedsNoInterceptorToSendOrToListenWithoutATransaction() throws Exception {
        try (App app = new App(routing(), false).start(Mailing.class)) {
            app.send(app.message("A"));
            assertThat(App.take(app.context.getBean(Mailing.class).bodies)).isEqualTo("A");
        }
    }

    @AnyPlatform
    @Test
    void routingBesideTheManagerNeedsTheManagersName() throws Exception {
        assertThatThrownBy(() -> startBesideRouting(new App()))
                .hasStackTraceContaining("Set tallymq.transaction-manager");
        try (App app = startBesideRouting(new App("tallymq.transaction-manager=jdbcTransactionManager"))) {
            assertThat(app.drain()).isEmpty();
        }
    }

    private static App startBesideRouting(App app) {
        app.context.registerBean(Routing.class, TenantTest::routing);
        return app.start(App.Collector.class);
    }

    private static Routing routing() {
        var main = new DriverManagerDataSource(App.URL);
        var routing = new Routing(main, main);
        routing.afterPropertiesSet();
        return routing;
    }

    static class Resolver implements CurrentTenantIdentifierResolver<String> {
        @Override
        public String resolveCurrentTenantIdentifier() {
            return Objects.requireNonNullElse(TENANT.get(), "main");
        }

        @Override
        public boolean validateExistingCurrentSessions() {
            return false;
        }
    }

    @Test
    void hibernatesTenantsWithoutAnInterceptorStopTheStart() {
        App app = withHibernate("hibernate.tenant_identifier_resolver", _ -> new Resolver());
        assertThatThrownBy(() -> app.start(App.Collector.class)).hasStackTraceContaining(TOO_LATE);
    }

    @Test
    void aResolverThatIsOnlyABeanStopsTheStartToo() throws Exception {
        App app = withBeanContainer();
        assertThatThrownBy(() -> app.start(Resolver.class, App.Collector.class)).hasStackTraceContaining(TOO_LATE);
    }

    @Test
    void hibernateWithoutAResolverNeedsNoInterceptor() throws Exception {
        try (App app = withBeanContainer().start(App.Collector.class)) {
            assertThat(app.drain()).isEmpty();
        }
    }

    static class Reporting extends ListenerTest.Recording {
        @PersistenceContext
        EntityManager entities;

        @TallyListener(topic = "${topic}")
        void receive(Delivery delivery) {
            calls.seen.add(entities.unwrap(Session.class).getTenantIdentifier());
        }
    }

    @Test
    void anInterceptorChoosesTheTenantOfAResolverBean() throws Exception {
        App app = withBeanContainer();
        app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> {
            TENANT.set(delivery.tag());
            try {
                invocation.proceed();
            } finally {
                TENANT.remove();
            }
        });
        try (App started = app.start(Resolver.class, ListenerTest.Calls.class, Reporting.class)) {
            app.send(app.message("A").withTag("globex"));
            assertThat(App.take(app.context.getBean(ListenerTest.Calls.class).seen)).isEqualTo("globex");
        }
    }

    /** Lets Hibernate find Spring's beans, as Boot 4 does. */
    private static App withBeanContainer() throws Exception {
        String name = "org.springframework.orm.jpa.hibernate.SpringBeanContainer";
        assumeTrue(ClassUtils.isPresent(name, null), "Hibernate 6 does not look for a resolver among the beans");
        var constructor = Class.forName(name).getConstructor(ConfigurableListableBeanFactory.class);
        return withHibernate(
                "hibernate.resource.beans.container",
                app -> BeanUtils.instantiateClass(constructor, app.context.getBeanFactory()));
    }

    private static App withHibernate(String property, Function<App, Object> value) {
        var app = new App(Services.pool(App.URL, 2), true);
        app.context.getBeanFactory().addBeanPostProcessor(new BeanPostProcessor() {
            @Override
            public Object postProcessBeforeInitialization(Object bean, String name) {
                if (bean instanceof LocalContainerEntityManagerFactoryBean factory) {
                    factory.getJpaPropertyMap().put(property, value.apply(app));
                }
                return bean;
            }
        });
        return app;
    }

    @Test
    void anInterceptorCannotLendItsTransaction() throws Exception {
        var app = new App();
        ListenerInterceptor interceptor = (delivery, invocation) ->
                app.transactions().executeWithoutResult(status -> App.unchecked(invocation::proceed));
        app.context.registerBean(ListenerInterceptor.class, () -> interceptor);
        try (App started = app.start(App.Collector.class)) {
            app.send(app.message("A"));
            App.await("bad health", () -> app.health().contains("An interceptor holds a transaction"));
        }
    }
}
