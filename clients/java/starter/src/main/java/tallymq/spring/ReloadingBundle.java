package tallymq.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.System.Logger.Level;
import java.security.GeneralSecurityException;
import java.security.KeyException;
import java.security.Signature;
import java.util.Map;
import java.util.Objects;
import java.util.function.Supplier;
import javax.net.ssl.KeyManager;
import javax.net.ssl.X509KeyManager;
import org.springframework.boot.ssl.SslBundle;
import org.springframework.boot.ssl.SslBundles;
import tallymq.internal.common.Causes;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Settings;

/** The latest usable version of an SSL bundle. */
final class ReloadingBundle implements Supplier<Settings.Tls> {
    private static final Map<String, String> SIGNATURES_BY_KEY_TYPE =
            Map.of("RSA", "SHA256withRSA", "EC", "SHA256withECDSA", "EdDSA", "EdDSA");

    private final String name;
    private volatile Settings.Tls latest;

    ReloadingBundle(SslBundles bundles, String name) {
        this.name = name;
        latest = load(bundles.getBundle(name));
        bundles.addBundleUpdateHandler(name, this::update);
    }

    @Override
    public Settings.Tls get() {
        return latest;
    }

    private void update(SslBundle bundle) {
        try {
            for (KeyManager manager : bundle.getManagers().getKeyManagers()) {
                if (manager instanceof X509KeyManager keys) {
                    requireMatchingPairs(keys);
                }
            }
            latest = load(bundle);
        } catch (GeneralSecurityException | RuntimeException error) {
            String text = "The update of the SSL bundle " + name + " is unusable, so the previous certificate stays: ";
            Problems.LOG.log(Level.WARNING, text + Causes.describe(error));
        }
    }

    private static Settings.Tls load(SslBundle bundle) {
        var managers = bundle.getManagers();
        return new Settings.Tls(managers.getKeyManagerFactory(), managers.getTrustManagerFactory());
    }

    /** A renewal replaces two files, and Spring may reload between them. */
    private static void requireMatchingPairs(X509KeyManager keys) throws GeneralSecurityException {
        for (var type : SIGNATURES_BY_KEY_TYPE.entrySet()) {
            for (String alias : Objects.requireNonNullElse(keys.getClientAliases(type.getKey(), null), new String[0])) {
                byte[] sample = alias.getBytes(UTF_8);
                var signature = Signature.getInstance(type.getValue());
                signature.initSign(keys.getPrivateKey(alias));
                signature.update(sample);
                byte[] signed = signature.sign();
                signature.initVerify(keys.getCertificateChain(alias)[0].getPublicKey());
                signature.update(sample);
                if (!signature.verify(signed)) {
                    throw new KeyException("the private key does not belong to the certificate");
                }
            }
        }
    }
}
