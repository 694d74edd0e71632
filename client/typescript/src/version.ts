/** The version of this package, which is that of the release. */
export const VERSION: string = "0.9.0";
