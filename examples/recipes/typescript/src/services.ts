// Stands for other systems. Each does nothing if it has seen the idempotency key before.

export const services = {
  book(part: string, day: Date, key: string): string {
    console.log(`booking a ${part} with the key ${key}`);
    return `${part} on ${day.toISOString().slice(0, 10)}`;
  },
  /** Cancels the booking with this key, and refuses it if it arrives later. */
  cancel(key: string): void {
    console.log(`cancelling the booking with the key ${key}`);
  },
  charge(customer: string, cents: number, key: string): string {
    console.log(`charging ${customer} ${cents} cents with the key ${key}`);
    return `payment ${key}`;
  },
  refund(payment: string, key: string): void {
    console.log(`refunding ${payment} with the key ${key}`);
  },
  write(subject: string, feedback: string): string {
    return `A text about ${subject}. ${feedback}`.trim();
  },
  askForReview(draft: string, round: number, key: string): void {
    console.log(`asking for review ${round} of "${draft}" with the key ${key}`);
  },
  publish(draft: string, key: string): void {
    console.log(`publishing "${draft}" with the key ${key}`);
  },
  notify(account: string, cents: number, key: string): void {
    console.log(`telling ${account} the balance of ${cents} cents with the key ${key}`);
  },
  load(file: string, key: string): number {
    console.log(`loading ${file} with the key ${key}`);
    return 3;
  },
  /** Needs no key, because a repetition changes nothing. */
  setStatus(file: string, status: string): void {
    console.log(`the import of ${file} is ${status}`);
  },
};
