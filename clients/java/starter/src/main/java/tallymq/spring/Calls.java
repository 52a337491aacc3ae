package tallymq.spring;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.asm.ClassReader;
import org.springframework.asm.ClassVisitor;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;
import org.springframework.util.ClassUtils;
import tallymq.internal.common.Problems;

/**
 * What a method calls, directly or through private methods, according to its class file. Other methods and lambdas are
 * not followed, because a proxy or a template may give them a transaction.
 */
final class Calls extends ClassVisitor {
    private final Class<?> type;
    private final Target start;
    private final Set<Target> targets = new HashSet<>();
    /** Whether the code obtains another instance of its own class, as a bean does that calls its own proxy. */
    private boolean hasOtherInstance;

    private record Target(String owner, String name, String descriptor) {
        static Target of(Method method) {
            String owner = Type.getInternalName(method.getDeclaringClass());
            return new Target(owner, method.getName(), Type.getMethodDescriptor(method));
        }
    }

    private Calls(Method method) {
        super(SpringAsmInfo.ASM_VERSION);
        type = method.getDeclaringClass();
        start = Target.of(method);
        noteTypes(start.descriptor());
    }

    static Calls of(Method method) {
        Class<?> type = method.getDeclaringClass();
        var calls = new Calls(method);
        try (var file = type.getResourceAsStream(ClassUtils.getClassFileName(type))) {
            var reader = new ClassReader(file);
            int known;
            do { // Each pass enters the private methods that the last pass has found.
                known = calls.targets.size();
                reader.accept(calls, ClassReader.SKIP_DEBUG);
            } while (calls.targets.size() > known);
        } catch (IOException | IllegalArgumentException generatedOrTooNew) {
            Problems.LOG.log(Level.DEBUG, "The class file of " + type + " cannot be read.", generatedOrTooNew);
        }
        return calls;
    }

    boolean include(Class<?> receiver, String name) {
        String owner = Type.getInternalName(receiver);
        return targets.stream().anyMatch(target -> target.owner.equals(owner) && target.name.equals(name));
    }

    /** Returns the methods that are certainly called on {@code this}. */
    List<Method> onThis() {
        return Stream.of(type.getDeclaredMethods())
                .filter(method -> !hasOtherInstance && targets.contains(Target.of(method)))
                .toList();
    }

    private void noteTypes(String descriptor) {
        hasOtherInstance |= descriptor.contains(Type.getDescriptor(type));
    }

    @Override
    public @Nullable MethodVisitor visitMethod(
            int access, String name, String descriptor, String signature, String[] exceptions) {
        var method = new Target(start.owner(), name, descriptor);
        boolean isReached = method.equals(start) || (Modifier.isPrivate(access) && targets.contains(method));
        return isReached ? new Collector() : null;
    }

    private final class Collector extends MethodVisitor {
        Collector() {
            super(SpringAsmInfo.ASM_VERSION);
        }

        @Override
        public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
            targets.add(new Target(owner, name, descriptor));
            noteTypes(descriptor);
        }

        @Override
        public void visitFieldInsn(int opcode, String owner, String name, String descriptor) {
            noteTypes(descriptor);
        }

        @Override
        public void visitTypeInsn(int opcode, String name) {
            noteTypes(Type.getObjectType(name).getDescriptor());
        }
    }
}
