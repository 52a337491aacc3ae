package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.autoconfigure.ssl.SslAutoConfiguration;
import org.springframework.boot.test.util.TestPropertyValues;

/** Three nodes with TLS, client certificates and authorization. */
class SecureTest {
    private static final String BUNDLE = "spring.ssl.bundle.pem.broker.";
    private static final String FILES = "file:" + System.getenv("TEST_CERTIFICATES");

    @Test
    void aBundleAndATokenAreAccepted() throws Exception {
        try (App app = start("tallymq.token=" + System.getenv("TEST_TOKEN"))) {
            app.send(app.message("A"));
            assertThat(app.drain()).isEqualTo("A");
        }
    }

    @Test
    void aWrongTokenOrAuthorityStopsTheStart() {
        assertThatThrownBy(() -> start("tallymq.token=" + System.getenv("TEST_UNKNOWN_TOKEN")))
                .hasStackTraceContaining("UNAUTHENTICATED");
        assertThatThrownBy(() -> new App("tallymq.ssl.enabled=true", "tallymq.timeout=5s").start())
                .hasStackTraceContaining("TLS settings");
    }

    @Test
    void aHalfRenewedPairIsNotUsed(@TempDir Path folder) throws Exception {
        Path issued = Path.of(System.getenv("TEST_CERTIFICATES"));
        Path certificate = Files.copy(issued.resolve("operator.pem"), folder.resolve("client.pem"));
        try (var logs = new Logs();
                App app = start(
                        "tallymq.token=" + System.getenv("TEST_TOKEN"),
                        BUNDLE + "keystore.certificate=file:" + certificate,
                        BUNDLE + "reload-on-update=true",
                        "spring.ssl.bundle.watch.file.quiet-period=50ms")) {
            Files.write(certificate, Files.readAllBytes(issued.resolve("ca.pem")));
            App.await("the warning", () -> logs.has("the previous certificate stays", "does not belong"));
            assertThat(app.drain()).isEmpty();
        }
    }

    private static App start(String... properties) {
        var app = new App(
                "tallymq.ssl.bundle=broker",
                BUNDLE + "truststore.certificate=" + FILES + "/ca.pem",
                BUNDLE + "keystore.certificate=" + FILES + "/operator.pem",
                BUNDLE + "keystore.private-key=" + FILES + "/operator-key.pem");
        TestPropertyValues.of(properties).applyTo(app.context);
        return app.start(SslAutoConfiguration.class, App.Collector.class);
    }
}
