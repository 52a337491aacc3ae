package tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.sql.DriverManager;
import java.util.Map;
import javax.sql.DataSource;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.test.util.ReflectionTestUtils;
import tallymq.internal.tables.Database;

/** The pools that the guide names. */
class PoolsTest {
    @ParameterizedTest
    @CsvSource({
        "com.zaxxer.hikari.HikariDataSource, jdbcUrl, maximumPoolSize",
        "org.apache.tomcat.jdbc.pool.DataSource, url, maxActive",
        "org.apache.commons.dbcp2.BasicDataSource, url, maxTotal",
        "com.alibaba.druid.pool.DruidDataSource, url, maxActive"
    })
    void aPoolCarriesMessagesAndItsSizeIsFound(Class<DataSource> type, String url, String size) throws Exception {
        DataSource pool = type.getConstructor().newInstance();
        String driver = DriverManager.getDriver(App.URL).getClass().getName();
        new BeanWrapperImpl(pool).setPropertyValues(Map.of(url, App.URL, size, 3, "driverClassName", driver));
        try (App app = new App(pool, false).start(App.Collector.class)) {
            app.send(app.message("A"));
            assertThat(app.drain()).isEqualTo("A");
            assertThat(new Database(pool).poolSize()).isEqualTo(3);
            assertThat(new Database(new LazyConnectionDataSourceProxy(pool)).poolSize())
                    .as("behind a proxy")
                    .isEqualTo(3);
        } finally {
            ReflectionTestUtils.invokeMethod(pool, "close");
        }
    }
}
