package tallymq.internal.broker;

import java.net.Socket;
import java.security.Principal;
import java.security.PrivateKey;
import java.security.cert.X509Certificate;
import java.time.Instant;
import java.util.Optional;
import java.util.stream.Stream;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.X509ExtendedKeyManager;
import org.jspecify.annotations.Nullable;

/**
 * Notes which certificate a channel presents. A node that refuses an expired one only closes the connection, which
 * looks like an outage. A certificate that no node asks for is never blamed.
 */
final class ClientCertificate {
    private volatile Instant expiry = Instant.MAX;

    /** Returns the key managers for the channel. */
    KeyManager[] watch(KeyManager[] managers) {
        return Stream.of(managers)
                .map(manager -> manager instanceof X509ExtendedKeyManager keys ? new Watched(keys) : manager)
                .toArray(KeyManager[]::new);
    }

    /** Returns the end of the presented certificate, if that has passed. */
    Optional<Instant> pastExpiry() {
        return Optional.of(expiry).filter(Instant.now()::isAfter);
    }

    private final class Watched extends X509ExtendedKeyManager {
        private final X509ExtendedKeyManager keys;

        Watched(X509ExtendedKeyManager keys) {
            this.keys = keys;
        }

        /** A handshake calls this only if the server has asked for a certificate. */
        @Override
        public X509Certificate @Nullable [] getCertificateChain(String alias) {
            X509Certificate[] chain = keys.getCertificateChain(alias);
            if (chain != null && chain.length > 0) {
                expiry = chain[0].getNotAfter().toInstant();
            }
            return chain;
        }

        @Override
        public PrivateKey getPrivateKey(String alias) {
            return keys.getPrivateKey(alias);
        }

        @Override
        public String chooseEngineClientAlias(String[] types, Principal[] issuers, SSLEngine engine) {
            return keys.chooseEngineClientAlias(types, issuers, engine);
        }

        @Override
        public String chooseClientAlias(String[] types, Principal[] issuers, Socket socket) {
            return keys.chooseClientAlias(types, issuers, socket);
        }

        @Override
        public String[] getClientAliases(String type, Principal[] issuers) {
            return keys.getClientAliases(type, issuers);
        }

        @Override
        public String chooseServerAlias(String type, Principal[] issuers, Socket socket) {
            return keys.chooseServerAlias(type, issuers, socket);
        }

        @Override
        public String[] getServerAliases(String type, Principal[] issuers) {
            return keys.getServerAliases(type, issuers);
        }
    }
}
