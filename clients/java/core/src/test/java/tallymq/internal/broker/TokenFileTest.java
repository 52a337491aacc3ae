package tallymq.internal.broker;

import static java.nio.charset.StandardCharsets.UTF_16LE;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class TokenFileTest {
    @Test
    void theKeyIsFoundInOutputThatPowerShellHasSaved(@TempDir Path folder) throws IOException {
        String output = "\uFEFFUser:       shop\r\nAccess key: id:secret\r\n";
        Path path = Files.write(folder.resolve("access.key"), output.getBytes(UTF_16LE));
        assertThat(new TokenFile(path).get()).isEqualTo("id:secret");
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
