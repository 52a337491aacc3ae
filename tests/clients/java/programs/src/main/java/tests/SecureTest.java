package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.ssl.SslAutoConfiguration;

/** Three nodes with TLS, client certificates and authorization. */
class SecureTest {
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

    private static App start(String token) {
        String bundle = "spring.ssl.bundle.pem.broker.";
        var app = new App(
                token,
                "tallymq.ssl.bundle=broker",
                bundle + "truststore.certificate=" + FILES + "/ca.pem",
                bundle + "keystore.certificate=" + FILES + "/operator.pem",
                bundle + "keystore.private-key=" + FILES + "/operator-key.pem");
        return app.start(SslAutoConfiguration.class, App.Collector.class);
    }
}
