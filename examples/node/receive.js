import { CONSUMER_GROUP, TOPIC, addToBalance } from "./connections.js";
import { receiveOnce } from "./inbox.js";

/** Waits for a transfer and credits it once, however often it is delivered. */
export const receive = () =>
  receiveOnce(TOPIC, CONSUMER_GROUP, (db, message) => {
    const { to, amount } = JSON.parse(message.body);
    return addToBalance(db, to, amount);
  });
