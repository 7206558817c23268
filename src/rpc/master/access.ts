/** Methods for access control: identities, grants and credentials. */

import { Count, Type } from "../../base/schema.ts";
import {
  AccessChange,
  AccessChangeOptions,
  AccessState,
  CredentialSchema,
  IdentificationSchema,
} from "../access-schemas.ts";
import { unary } from "../method.ts";
import { Empty, mutation } from "./fields.ts";

export const accessMethods = {
  /** Any master. Throws `unauthenticated` if the credential is unknown, expired or revoked. */
  identify: unary("The identity and grants of the caller, or of a credential.", CredentialSchema, IdentificationSchema),
  access: unary("The grants and credentials of access control.", Empty, AccessState),
  changeAccess: unary(
    "Changes grants or credentials, or turns access control on or off.",
    Type.Object({ ...AccessChange.properties, ...mutation, ...AccessChangeOptions.properties }),
    // `warning` names the symbolic links that the change hides from everybody, or from its token.
    Type.Object({ version: Count, warning: Type.Optional(Type.String()) }),
  ),
};
