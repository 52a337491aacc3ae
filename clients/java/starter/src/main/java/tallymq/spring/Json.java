package tallymq.spring;

import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import java.io.IOException;
import java.lang.reflect.Type;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.context.ApplicationContext;
import org.springframework.util.ClassUtils;
import tallymq.TallyClient;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.json.JsonMapper;

/** The application's own mapper: Jackson 3 under Boot 4, or Jackson 2 under Boot 3. */
record Json(
        TallyClient.JsonWriter writer,
        Reader reader,
        Class<? extends Exception> definitionError,
        Function<Exception, Stream<String>> pathSteps) {
    interface Reader {
        @Nullable
        Object read(byte[] body, Type type) throws IOException;
    }

    static Json of(ApplicationContext context) {
        Optional<Json> json = Optional.empty();
        if (ClassUtils.isPresent("tools.jackson.databind.json.JsonMapper", context.getClassLoader())) {
            json = Jackson3.find(context);
        }
        if (json.isEmpty()
                && ClassUtils.isPresent("com.fasterxml.jackson.databind.ObjectMapper", context.getClassLoader())) {
            json = Optional.of(Jackson2.findOrCreate(context));
        }
        return json.isPresent() ? json.get() : Jackson3.create();
    }

    /** Returns why no body can be read as a type, such as a missing constructor. Jackson tells that only in a read. */
    @Nullable
    String findDefect(Type type) {
        try {
            reader.read(new byte[] {'{', '}'}, type);
            return null;
        } catch (IOException | RuntimeException error) {
            return definitionError.isInstance(error) ? error.getMessage() : null;
        }
    }

    /** Returns the path of the field at which a read has failed. */
    String pathOf(Exception error) {
        return "$" + pathSteps.apply(error).collect(Collectors.joining());
    }

    /** The keys of a map are data. */
    private static String step(@Nullable Object parent, @Nullable String name, int index) {
        if (parent instanceof Map) {
            return ".*";
        }
        return name != null ? "." + name : "[" + index + "]";
    }

    private static final class Jackson3 {
        static Optional<Json> find(ApplicationContext context) {
            return Optional.ofNullable(context.getBeanProvider(JsonMapper.class).getIfUnique())
                    .map(Jackson3::adapt);
        }

        static Json create() {
            return adapt(JsonMapper.shared());
        }

        private static Json adapt(JsonMapper mapper) {
            return new Json(
                    mapper::writeValueAsBytes,
                    (body, type) -> mapper.readValue(body, mapper.constructType(type)),
                    tools.jackson.databind.exc.InvalidDefinitionException.class,
                    Jackson3::pathSteps);
        }

        private static Stream<String> pathSteps(Exception error) {
            return error instanceof JacksonException known
                    ? known.getPath().stream().map(at -> step(at.from(), at.getPropertyName(), at.getIndex()))
                    : Stream.empty();
        }
    }

    private static final class Jackson2 {
        static Json findOrCreate(ApplicationContext context) {
            ObjectMapper mapper = context.getBeanProvider(ObjectMapper.class).getIfUnique(Jackson2::likeBoots);
            return new Json(
                    mapper::writeValueAsBytes,
                    (body, type) -> mapper.readValue(body, mapper.constructType(type)),
                    com.fasterxml.jackson.databind.exc.InvalidDefinitionException.class,
                    Jackson2::pathSteps);
        }

        private static Stream<String> pathSteps(Exception error) {
            return error instanceof JsonMappingException known
                    ? known.getPath().stream().map(at -> step(at.getFrom(), at.getFieldName(), at.getIndex()))
                    : Stream.empty();
        }

        private static ObjectMapper likeBoots() {
            return new ObjectMapper()
                    .findAndRegisterModules()
                    .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
                    .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS);
        }
    }
}
