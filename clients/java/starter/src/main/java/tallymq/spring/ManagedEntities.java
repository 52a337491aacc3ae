package tallymq.spring;

import jakarta.persistence.EntityManager;
import java.util.ArrayList;
import java.util.List;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.engine.spi.SessionImplementor;
import tallymq.TallyException;

/** Hibernate's entities at a savepoint. An outer aspect may hold them, and change them after a try's rollback. */
final class ManagedEntities {
    private final SessionImplementor session;
    private final List<Managed> saved = new ArrayList<>();

    private record Managed(EntityKey key, Object id, Object entity) {}

    ManagedEntities(EntityManager entities) {
        session = entities.unwrap(SessionImplementor.class);
        for (Object each : session.getStatistics().getEntityKeys()) {
            var key = (EntityKey) each;
            Object entity = session.getPersistenceContext().getEntity(key);
            if (entity != null && !session.isReadOnly(entity)) {
                saved.add(new Managed(key, session.getIdentifier(entity), entity));
            }
        }
    }

    /** Drops all pending changes, and reads the rows into the same objects. Throws unless all are managed again. */
    void restore() {
        session.clear();
        saved.forEach(this::attach);
        // Detaching the copy of a parent may have cascaded to children that were attached before it.
        saved.forEach(this::attach);
        if (!saved.stream().allMatch(each -> session.contains(each.entity()))) {
            throw new TallyException("The entities that were loaded before the try cannot be attached again.");
        }
        // Associations may still point to copies.
        saved.forEach(each -> session.refresh(each.entity()));
    }

    private void attach(Managed managed) {
        if (session.contains(managed.entity())) {
            return;
        }
        // An eager association of another entity may have loaded the row into a new object.
        Object copy = session.getPersistenceContext().getEntity(managed.key());
        if (copy != null) {
            session.detach(copy);
        }
        session.load(managed.entity(), managed.id());
    }
}
