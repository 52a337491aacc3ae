package tallymq.spring;

import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import java.io.IOException;
import java.lang.reflect.Type;
import java.util.Optional;
import org.jspecify.annotations.Nullable;
import org.springframework.context.ApplicationContext;
import org.springframework.util.ClassUtils;
import tallymq.TallyClient;
import tools.jackson.databind.json.JsonMapper;

/** The application's own mapper: Jackson 3 under Boot 4, or Jackson 2 under Boot 3. */
record Json(TallyClient.JsonWriter writer, Reader reader, Class<? extends Exception> definitionError) {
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
                    tools.jackson.databind.exc.InvalidDefinitionException.class);
        }
    }

    private static final class Jackson2 {
        static Json findOrCreate(ApplicationContext context) {
            ObjectMapper mapper = context.getBeanProvider(ObjectMapper.class).getIfUnique(Jackson2::likeBoots);
            return new Json(
                    mapper::writeValueAsBytes,
                    (body, type) -> mapper.readValue(body, mapper.constructType(type)),
                    com.fasterxml.jackson.databind.exc.InvalidDefinitionException.class);
        }

        private static ObjectMapper likeBoots() {
            return new ObjectMapper()
                    .findAndRegisterModules()
                    .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
                    .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS);
        }
    }
}
