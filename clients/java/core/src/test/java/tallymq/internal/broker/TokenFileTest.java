package tallymq.internal.broker;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_16;
import static java.nio.charset.StandardCharsets.UTF_16LE;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.charset.Charset;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class TokenFileTest {
    @Test
    void theKeyIsFoundInSavedOutput(@TempDir Path folder) throws IOException {
        String output = "\uFEFFUser:       shop\r\nAccess key: id:secret\r\n";
        Path path = Files.writeString(folder.resolve("access.key"), output);
        assertThat(new TokenFile(path).get()).isEqualTo("id:secret");
    }

    @Test
    void anotherEncodingIsRefusedWithTheFilesName(@TempDir Path folder) throws IOException {
        for (Charset charset : List.of(UTF_16, UTF_16LE, ISO_8859_1)) {
            Path path = Files.writeString(folder.resolve("access.key"), "User: Zo\u00EB\nAccess key: a:b", charset);
            assertThatThrownBy(() -> new TokenFile(path)).hasMessageContaining("access.key is not UTF-8");
        }
    }

    @Test
    void otherTextIsRefusedWithTheFilesName(@TempDir Path folder) throws IOException {
        Path path = Files.writeString(folder.resolve("access.key"), "\"id:secret\"");
        assertThatThrownBy(() -> new TokenFile(path)).hasMessageContaining("access.key must hold one access key");
    }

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
