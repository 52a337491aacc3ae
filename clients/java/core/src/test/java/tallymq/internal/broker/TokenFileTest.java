package tallymq.internal.broker;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class TokenFileTest {
    @Test
    void theLastTokenOutlastsAMissingOrEmptyFile(@TempDir Path folder) throws IOException {
        Path path = Files.writeString(folder.resolve("access.key"), "\uFEFF first\r\n");
        var file = new TokenFile(path);
        Files.delete(path);
        file.reload();
        assertThat(file.get()).isEqualTo("first");

        Files.writeString(path, "\n");
        file.reload();
        assertThat(file.get()).isEqualTo("first");

        Files.writeString(path, "second");
        file.reload();
        assertThat(file.get()).isEqualTo("second");
    }
}
