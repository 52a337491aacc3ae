package tallymq.internal.broker;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileInputStream;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.function.Supplier;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Problems;

/** An access key or JWT in a file that may be replaced. While the file is missing or empty, the last token applies. */
public final class TokenFile implements Supplier<String> {
    private static final Duration CACHED = Duration.ofSeconds(1);
    private static final int BYTES_MAX = 64 << 10;
    /** The access key in the saved output of {@code tallymq user create}, as a table or as JSON. */
    private static final Pattern PRINTED = Pattern.compile("(?m)(?:^Access key:|\"access_key\":) *\"?([\\w-]+:\\w+)");

    private final Path path;
    private final Problems warnings = new Problems();
    private String token;
    private Deadline expiry = Deadline.after(CACHED);

    /** Throws an IllegalArgumentException unless the file has a token. */
    public TokenFile(Path path) {
        this.path = path;
        try {
            token = read(path);
        } catch (IOException error) {
            throw new IllegalArgumentException("TallyMQ: token-file cannot be read: " + error.getMessage(), error);
        }
    }

    @Override
    public synchronized String get() {
        if (expiry.hasPassed()) {
            reload();
        }
        return token;
    }

    synchronized void reload() {
        expiry = Deadline.after(CACHED);
        try {
            token = read(path);
        } catch (IOException error) {
            warnings.warn("Reading token-file", error);
        }
    }

    private static String read(Path path) throws IOException {
        try (var file = new FileInputStream(path.toFile())) {
            byte[] bytes = file.readNBytes(BYTES_MAX + 1);
            String text = new String(bytes, UTF_8).replace("\uFEFF", "").strip();
            // Invalid bytes have become U+FFFD. UTF-16 without a byte order mark can be valid, but has zero bytes.
            if (text.contains("\uFFFD") || text.contains("\0")) {
                throw new IOException(path + " is not UTF-8, but UTF-16 or another encoding; convert it to UTF-8");
            }
            if (text.isEmpty() || bytes.length > BYTES_MAX) {
                throw new IOException(path + " is empty, or larger than " + BYTES_MAX + " bytes");
            }
            List<MatchResult> printed = PRINTED.matcher(text).results().toList();
            if (printed.size() == 1) {
                return printed.getFirst().group(1);
            }
            if (text.chars().anyMatch(each -> each <= ' ' || each > '~' || each == '"')) {
                throw new IOException(path + " must hold one access key or JWT, without quotes or other text");
            }
            return text;
        }
    }
}
