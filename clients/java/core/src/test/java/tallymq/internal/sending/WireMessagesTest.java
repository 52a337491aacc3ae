package tallymq.internal.sending;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import java.util.Collections;
import java.util.List;
import org.junit.jupiter.api.Test;
import tallymq.v1.Message;

class WireMessagesTest {
    @Test
    void aBatchHasAtMostAThousandMessages() {
        assertThat(WireMessages.batches(List.of())).isEmpty();
        assertThat(WireMessages.batches(Collections.nCopies(2001, ofKib(0))))
                .map(List::size)
                .containsExactly(1000, 1000, 1);
    }

    @Test
    void aLargeMessageGoesAlone() {
        Message small = ofKib(1024);
        Message large = ofKib(4000);
        assertThat(WireMessages.batches(List.of(large, small, small, large, small)))
                .map(List::size)
                .containsExactly(1, 2, 1, 1);
    }

    private static Message ofKib(int kib) {
        return Message.newBuilder()
                .setBody(ByteString.copyFrom(new byte[kib << 10]))
                .build();
    }
}
