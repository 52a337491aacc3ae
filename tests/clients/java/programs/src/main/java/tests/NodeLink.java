package tests;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;

/** A proxy in front of the first node. It can refuse connections, and replace a reply by a GOAWAY. */
final class NodeLink implements AutoCloseable {
    private static final int FRAME_HEADER_BYTES = 9;
    private static final byte DATA = 0;
    private static final byte GOAWAY = 7;
    private static final int ENHANCE_YOUR_CALM = 11;
    private static final int PREFACE_BYTES = 24;

    final AtomicInteger goodbyes = new AtomicInteger();
    private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
    private final Queue<Socket> sockets = new ConcurrentLinkedQueue<>();
    private final AtomicReference<String> awaitedText = new AtomicReference<>();
    private volatile int lastStreamId;
    private volatile boolean isRefusing;

    NodeLink() throws IOException {
        background(this::accept);
    }

    String address() {
        return "127.0.0.1:" + listener.getLocalPort();
    }

    void refuse() throws IOException {
        isRefusing = true;
        for (Socket socket : sockets) {
            socket.close();
        }
    }

    void heal() {
        isRefusing = false;
    }

    /** The node handles the next request that has this text, but the client gets a GOAWAY instead of the reply. */
    void sayGoodbyeAfter(String text, int lastStreamId) {
        this.lastStreamId = lastStreamId;
        awaitedText.set(text);
    }

    @Override
    public void close() throws IOException {
        listener.close();
        refuse();
    }

    private void accept() throws IOException {
        String[] node = App.NODES.split("[:,]");
        while (true) {
            Socket client = listener.accept();
            sockets.add(client);
            if (isRefusing) {
                client.close();
                continue;
            }
            var server = new Socket(node[0], Integer.parseInt(node[1]));
            sockets.add(server);
            var doomedStream = new AtomicInteger(-1);
            background(() -> passRequests(client, server, doomedStream));
            background(() -> passReplies(server, client, doomedStream));
        }
    }

    private void passRequests(Socket client, Socket server, AtomicInteger doomedStream) throws IOException {
        try (server) {
            var input = new DataInputStream(client.getInputStream());
            server.getOutputStream().write(input.readNBytes(PREFACE_BYTES));
            while (true) {
                byte[] frame = readFrame(input);
                String text = awaitedText.get();
                if (text != null && frame[3] == DATA && new String(frame, ISO_8859_1).contains(text)) {
                    awaitedText.set(null);
                    doomedStream.set(streamOf(frame));
                }
                server.getOutputStream().write(frame);
            }
        }
    }

    private void passReplies(Socket server, Socket client, AtomicInteger doomedStream) throws IOException {
        try {
            var input = new DataInputStream(server.getInputStream());
            byte[] frame = readFrame(input);
            while (frame[3] != DATA || streamOf(frame) != doomedStream.get()) {
                client.getOutputStream().write(frame);
                frame = readFrame(input);
            }
            goodbyes.incrementAndGet();
            var goodbye = ByteBuffer.allocate(FRAME_HEADER_BYTES + 8).put(2, (byte) 8).put(3, GOAWAY);
            goodbye.position(FRAME_HEADER_BYTES).putInt(lastStreamId).putInt(ENHANCE_YOUR_CALM);
            client.getOutputStream().write(goodbye.array());
        } finally {
            client.shutdownOutput(); // A close could reset the connection before the client has read the frame.
        }
    }

    private static byte[] readFrame(DataInputStream input) throws IOException {
        byte[] header = new byte[FRAME_HEADER_BYTES];
        input.readFully(header);
        int length = ByteBuffer.wrap(header).getInt() >>> 8;
        byte[] frame = Arrays.copyOf(header, FRAME_HEADER_BYTES + length);
        input.readFully(frame, FRAME_HEADER_BYTES, length);
        return frame;
    }

    private static int streamOf(byte[] frame) {
        return ByteBuffer.wrap(frame).getInt(5);
    }

    private interface Pump {
        void run() throws IOException;
    }

    private static void background(Pump pump) {
        var thread = new Thread(() -> {
            try {
                pump.run();
            } catch (IOException closed) {
                // Either side may end its connection.
            }
        });
        thread.setDaemon(true);
        thread.start();
    }
}
